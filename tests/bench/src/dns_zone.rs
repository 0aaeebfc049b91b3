//! Time and memory of the zone of DNS, from the objects of the API to the index that answers queries.

use std::net::Ipv4Addr;
use std::time::Instant;

use anyhow::Result;
use muster_kubernetes::dns::Zone;
use muster_types::kubernetes::ClusterNetwork;
use serde_json::{Value, json};

use super::BenchRun;
use super::measurement::{Measurement, Samples};
use super::usage::ResidentMemory;

const SIZES: [u32; 2] = [1000, 10_000];

/// Endpoints of each service.
const ENDPOINTS: u32 = 5;

/// Most growth that counts as linear, for ten times the services.
const LINEAR: f64 = 13.0;

pub(super) fn run(bench: &mut BenchRun) -> Result<()> {
    let network = ClusterNetwork {
        routing: muster_types::pod_network::PodRouting::Auto,
        pods: "10.128.0.0/9".parse().map_err(anyhow::Error::msg)?,
        services: "10.96.0.0/12".parse().map_err(anyhow::Error::msg)?,
        secondary: None,
        dns_domain: "cluster.local".to_owned(),
        has_bridge: true,
        has_dns: true,
        has_proxy: true,
        has_policies_by_default: false,
        confines_pods: false,
    };
    let anonymous = || anyhow::Ok(ResidentMemory::of(std::process::id())?.anonymous);
    // All stay, so that none gets the memory of another.
    let (mut zones, mut means) = (Vec::new(), Vec::new());
    let repetitions = bench.amount(10, 3);
    for size in SIZES {
        let (services, slices): (Vec<_>, Vec<_>) = (0..size).map(objects).unzip();
        let (mut took, before) = (Samples::default(), anonymous()?);
        for _ in 0..repetitions {
            let start = Instant::now();
            zones.push(Zone::of_objects(&network, &services, &slices));
            took.push(start.elapsed().as_secs_f64() * 1000.0);
        }
        let memory = (anonymous()? - before) / f64::from(repetitions);
        let what = |quantity| (format!("zone of {size} services: {quantity}"), "musterd");
        bench.report.add(Measurement::spread(what("time to build"), "ms", &took, 95));
        bench.report.add(Measurement::one(what("memory"), "MiB", memory, took.len()));
        means.push(([took.mean(), memory], services, slices));
    }
    for (index, quantity) in ["time to build", "memory"].into_iter().enumerate() {
        let what = (format!("zone of ten times the services: {quantity}"), "musterd");
        let growth = Measurement::one(what, "times", means[1].0[index] / means[0].0[index], 1);
        bench.report.add(growth.at_most(LINEAR, "linear"));
    }
    Ok(())
}

/// Returns a service and its slice. Each tenth is headless, and a namespace has twenty.
fn objects(number: u32) -> (Value, Value) {
    let name = format!("service-{number}");
    let labels = json!({"kubernetes.io/service-name": name});
    let metadata =
        json!({"name": name, "namespace": format!("team-{}", number / 20), "labels": labels});
    let ports = json!([{"name": "http", "protocol": "TCP", "port": 80}]);
    let address =
        |first: [u8; 4], offset| Ipv4Addr::from(u32::from_be_bytes(first) + offset).to_string();
    let cluster_ip =
        if number.is_multiple_of(10) { "None".to_owned() } else { address([10, 96, 0, 0], number) };
    let endpoint =
        |index| json!({"addresses": [address([10, 128, 0, 0], number * ENDPOINTS + index)]});
    let endpoints: Value = (0..ENDPOINTS).map(endpoint).collect();
    (
        json!({"metadata": metadata, "spec": {"clusterIP": cluster_ip, "ports": ports}}),
        json!({"metadata": metadata, "ports": ports, "endpoints": endpoints}),
    )
}
