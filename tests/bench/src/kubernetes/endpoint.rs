//! Cost of a node's API endpoint, next to a direct connection to the API server that it chooses: the node's own.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::Result;
use futures::future::try_join_all;
use muster_tests::LabHost;
use muster_tests::lab::inside;
use muster_types::kubernetes::API_SERVER_PORT;

use super::client::{ENDPOINT, Kubeconfig};
use crate::measurement::{Measurement, Samples};
use crate::{BenchRun, say};

/// The cheapest request of the API server, so that the endpoint's part is as large as it can be.
const SMALL: &str = "/livez/ping";

/// A reply of some megabytes, which the API server has in its memory.
const LARGE: &str = "/openapi/v2";

/// Duration of one round of load.
const ROUND: Duration = Duration::from_secs(1);

/// Most requests of one connection in a round.
const MAX_REQUESTS: u32 = 50_000;

/// Addresses, by the subject of their measurements.
type Routes = [(&'static str, SocketAddr); 2];

pub(super) fn run(bench: &mut BenchRun, host: &LabHost, kubeconfig: &Kubeconfig) -> Result<()> {
    say("kubernetes: the endpoint and a direct connection");
    let routes = [("endpoint", ENDPOINT), ("direct", (host.address(), API_SERVER_PORT).into())];
    let (requests, rounds) = (bench.amount(2000, 300), bench.amount(5, 1));
    inside(host, move || async move {
        for (what, reconnects, requests) in [
            ("small request on an open connection", false, requests),
            ("new connection and a small request", true, requests / 4),
        ] {
            let took = latency(kubeconfig, routes, reconnects, requests).await?;
            for ((subject, _), took) in routes.iter().zip(&took) {
                bench.report.add(Measurement::spread((what, subject), "ms", took, 99));
            }
        }
        for (what, unit, path, connections) in [
            ("small requests on 16 connections", "/s", SMALL, 16),
            ("large replies on 2 connections", "MB/s", LARGE, 2),
        ] {
            let mut rates = [Samples::default(), Samples::default()];
            for _ in 0..rounds {
                for ((_, address), rates) in routes.iter().zip(&mut rates) {
                    let (replies, bytes) = load(kubeconfig, *address, path, connections).await?;
                    rates.push(if path == LARGE { bytes / 1e6 } else { replies });
                }
            }
            for ((subject, _), rates) in routes.iter().zip(&rates) {
                bench.report.add(Measurement::spread((what, subject), unit, rates, 95));
            }
        }
        Ok(())
    })
}

/// Sends one request at a time. The routes take turns.
async fn latency(
    kubeconfig: &Kubeconfig,
    routes: Routes,
    reconnects: bool,
    requests: u32,
) -> Result<[Samples; 2]> {
    let mut clients = routes.map(|(_, address)| kubeconfig.client(address));
    try_join_all(clients.iter_mut().map(|client| client.get(SMALL))).await?;
    let mut took = [Samples::default(), Samples::default()];
    for _ in 0..requests {
        for (client, took) in clients.iter_mut().zip(&mut took) {
            if reconnects {
                client.disconnect();
            }
            let start = Instant::now();
            client.get(SMALL).await?;
            took.push_millis(start.elapsed());
        }
    }
    Ok(took)
}

/// Returns the replies and the bytes per second of one round. Each connection has one request at a time.
async fn load(
    kubeconfig: &Kubeconfig,
    address: SocketAddr,
    path: &str,
    connections: usize,
) -> Result<(f64, f64)> {
    let mut clients: Vec<_> = (0..connections).map(|_| kubeconfig.client(address)).collect();
    try_join_all(clients.iter_mut().map(|client| client.get(path))).await?;
    let start = Instant::now();
    let counts = try_join_all(clients.iter_mut().map(|client| async move {
        let (mut replies, mut bytes) = (0, 0.0);
        while replies < MAX_REQUESTS && start.elapsed() < ROUND {
            bytes += f64::from(u32::try_from(client.get(path).await?.len())?);
            replies += 1;
        }
        anyhow::Ok((f64::from(replies), bytes))
    }))
    .await?;
    let seconds = start.elapsed().as_secs_f64();
    let (replies, bytes): (Vec<_>, Vec<_>) = counts.into_iter().unzip();
    Ok((replies.iter().sum::<f64>() / seconds, bytes.iter().sum::<f64>() / seconds))
}
