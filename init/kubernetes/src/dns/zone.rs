//! The names of a cluster, by the Kubernetes DNS specification 1.1.0
//! (<https://github.com/kubernetes/dns/blob/master/docs/specification.md>) and as `CoreDNS` extends it. No I/O.

use std::collections::HashMap;
use std::net::IpAddr;

use hickory_proto::rr::rdata::{NS, PTR, SOA, SRV, TXT};
use hickory_proto::rr::{Name, RData, Record, RecordType};
use muster_types::Subnet;
use muster_types::kubernetes::ClusterNetwork;
use serde_json::Value;

use super::lookup::{Lookup, MAX_TTL, RecordSet, TTL, absolute, below};
use super::objects::{EndpointSlice, Service};
use super::service::ServiceNames;
use crate::api::watch::{self, WatchedObjects, WatchedResource};
use crate::spec::dns_address;

/// The cluster's zone, and the reverse names of its addresses. It is an index of the objects; a query makes its records.
#[derive(Debug)]
pub struct Zone {
    origin: Name,
    subnets: Vec<Subnet>,
    /// The address of this server.
    server: IpAddr,
    /// Services by namespace and name. Empty until they are known.
    namespaces: HashMap<String, HashMap<String, ServiceNames>>,
    /// The names of each address, relative to the origin.
    names: HashMap<IpAddr, Vec<String>>,
    /// The objects are those of an earlier process, so newer ones may be missing.
    pub(super) is_restored: bool,
}

impl Zone {
    /// Returns a zone whose services are not known yet.
    pub(super) fn new(network: &ClusterNetwork) -> Self {
        Self {
            origin: absolute(&network.dns_domain).unwrap_or_else(Name::root),
            subnets: network.pod_subnets().chain(network.service_subnets()).collect(),
            server: dns_address(network),
            namespaces: HashMap::new(),
            names: HashMap::new(),
            is_restored: false,
        }
    }

    /// Returns the zone of these objects of the API.
    pub fn of_objects(network: &ClusterNetwork, services: &[Value], slices: &[Value]) -> Self {
        Self::new(network)
            .with(services.iter().map(read).collect(), slices.iter().map(read).collect())
    }

    /// Adds all objects. Unless a service has its name, `kube-dns` is this server.
    pub(super) fn with(
        mut self,
        mut services: WatchedObjects<Service>,
        slices: WatchedObjects<EndpointSlice>,
    ) -> Self {
        let kube_dns = ("kube-system".to_owned(), "kube-dns".to_owned());
        services.entry(kube_dns).or_insert_with(|| Service::of_dns_server(self.server));
        for ((namespace, _), slice) in &slices {
            if services.contains_key(&(namespace.clone(), slice.service.clone())) {
                for (host, address) in &slice.endpoints {
                    let name = format!("{host}.{}.{namespace}.svc", slice.service);
                    self.names.entry(*address).or_insert_with(|| Vec::with_capacity(1)).push(name);
                }
            }
        }
        for ((namespace, name), service) in services {
            for address in &service.addresses {
                self.names.insert(*address, vec![format!("{name}.{namespace}.svc")]);
            }
            self.namespaces.entry(namespace).or_default().insert(name, ServiceNames::new(service));
        }
        for ((namespace, _), slice) in slices {
            let services = self.namespaces.get_mut(&namespace);
            if let Some(service) = services.and_then(|all| all.get_mut(&slice.service)) {
                service.add(slice);
            }
        }
        self
    }

    pub(super) fn contains(&self, name: &Name) -> bool {
        self.origin.zone_of(name)
    }

    /// Returns the record for a negative answer about this name; `None` outside of the zone.
    pub(super) fn authority(&self, name: &Name) -> Option<Record> {
        let soa = self.contains(name).then(|| self.soa())??;
        Some(Record::from_rdata(self.origin.clone(), TTL, soa))
    }

    fn soa(&self) -> Option<RData> {
        let (server, mailbox) =
            (below("ns.dns", &self.origin)?, below("hostmaster", &self.origin)?);
        // There are no secondary servers, so only the last number has an effect.
        Some(RData::SOA(SOA::new(server, mailbox, 1, 7200, 1800, 86_400, TTL)))
    }

    /// Looks up a name. Beyond `most` records, it may leave some out.
    pub(super) fn lookup(&self, name: &Name, kind: RecordType, most: usize) -> Lookup {
        if !self.contains(name) {
            return self.reverse(name, kind, most);
        }
        if self.namespaces.is_empty() {
            return Lookup::Unknown;
        }
        let name = name.to_lowercase();
        let labels = name.iter().rev().skip(self.origin.iter().len());
        let labels: Vec<_> = labels.map(|label| str::from_utf8(label).unwrap_or("?")).collect();
        let empty = || Lookup::Found(RecordSet::default());
        match labels[..] {
            [] => Lookup::Found(self.apex(kind).unwrap_or_default()),
            _ if kind == RecordType::SOA => empty(),
            ["svc" | "pod"] | ["pod", _] => empty(),
            ["svc", namespace] if self.namespaces.contains_key(namespace) => empty(),
            ["svc", namespace, service, ref rest @ ..] => {
                let Some(services) = self.namespaces.get(namespace) else { return Lookup::Missing };
                match services.get(service).map(|found| found.lookup(&name, rest, kind, most)) {
                    Some(Lookup::Missing) if rest.len() <= 2 => self.missing(),
                    Some(found) => found,
                    None if rest.is_empty() => self.missing(),
                    // Names below a missing one are always denied: a search list makes them of every name with a
                    // dot, and musl ends its search at a SERVFAIL.
                    None => Lookup::Missing,
                }
            }
            ["pod", _, dashed] => pod(&name, dashed, kind).map_or(Lookup::Missing, Lookup::Found),
            ["dns", "ns"] => Lookup::Found(RecordSet::of_addresses([self.server], kind)),
            ["dns-version"] if kind == RecordType::TXT => {
                let version = RData::TXT(TXT::try_from("1.1.0".to_owned()).expect("it is short"));
                Lookup::Found(RecordSet { ttl: MAX_TTL, ..RecordSet::of([version]) })
            }
            _ => Lookup::Missing,
        }
    }

    /// The result for a name that a new object could have.
    fn missing(&self) -> Lookup {
        if self.is_restored || self.namespaces.is_empty() {
            Lookup::Unknown
        } else {
            Lookup::Missing
        }
    }

    fn apex(&self, kind: RecordType) -> Option<RecordSet> {
        match kind {
            RecordType::SOA => Some(RecordSet::of(self.soa())),
            RecordType::NS => {
                let name = below("ns.dns", &self.origin)?;
                let targets = vec![(name.clone(), self.server)];
                Some(RecordSet { targets, ..RecordSet::of([RData::NS(NS(name))]) })
            }
            _ => None,
        }
    }

    fn reverse(&self, name: &Name, kind: RecordType, most: usize) -> Lookup {
        let is_arpa = name.iter().next_back().is_some_and(|top| top.eq_ignore_ascii_case(b"arpa"));
        let found = is_arpa.then(|| name.parse_arpa_name().ok()).flatten();
        let Some(found) = found.filter(|found| found.prefix_len() == found.max_prefix_len()) else {
            return Lookup::Foreign;
        };
        match self.names.get(&found.addr()) {
            Some(names) => {
                let mut names: Vec<_> = names.iter().filter(|_| kind == RecordType::PTR).collect();
                names.sort_unstable();
                names.dedup();
                let names = names.into_iter().filter_map(|name| below(name, &self.origin));
                Lookup::Found(RecordSet::of(names.take(most).map(|name| RData::PTR(PTR(name)))))
            }
            None if self.subnets.iter().any(|subnet| subnet.contains(found.addr())) => {
                self.missing()
            }
            None => Lookup::Foreign,
        }
    }
}

/// Returns the records of `ADDRESS.NAMESPACE.pod`, which has dashes in the address.
fn pod(name: &Name, dashed: &str, kind: RecordType) -> Option<RecordSet> {
    let with = |separator| dashed.replace('-', separator).parse::<IpAddr>().ok();
    let address = with(".").or_else(|| with(":"))?;
    Some(if kind == RecordType::SRV {
        let record = RData::SRV(SRV::new(0, 100, 0, name.clone()));
        RecordSet { targets: vec![(name.clone(), address)], ..RecordSet::of([record]) }
    } else {
        RecordSet::of_addresses([address], kind)
    })
}

fn read<T: WatchedResource>(object: &Value) -> ((String, String), T) {
    (watch::key(object), T::read(object))
}
