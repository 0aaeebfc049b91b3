//! The records of a cluster, by the Kubernetes DNS specification 1.1.0
//! (<https://github.com/kubernetes/dns/blob/master/docs/specification.md>). No I/O.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::net::IpAddr;

use hickory_proto::rr::rdata::{CNAME, PTR, SOA, SRV, TXT};
use hickory_proto::rr::{Name, RData, Record, RecordType};
use muster_types::Subnet;
use muster_types::kubernetes::ClusterNetwork;

use super::objects::{EndpointSlice, NamedPort, Service, is_of_headless};
use crate::api::watch::WatchedObjects;

/// Time to live of records and of negative answers, in seconds.
pub(super) const TTL: u32 = 5;

/// Most records for the services of one namespace, and of all. A record takes some hundred bytes, and a headless
/// service has two for each port of each endpoint.
const MAX_NAMESPACE_RECORDS: usize = 40_000;
const MAX_RECORDS: usize = 500_000;

/// Most records of one name and type. About as many SRV records fit into a message.
const MAX_SET: usize = 1000;

/// The result for a name.
#[derive(Debug)]
pub(super) enum Lookup {
    /// Its records of the requested type, or its alias. May be empty.
    Found(Vec<RData>),
    Missing,
    /// It is a name of the cluster, and the current services are not known yet.
    Unknown,
    /// It is no name of the cluster.
    Foreign,
}

/// The cluster's zone, and the reverse names of its addresses.
#[derive(Debug, Clone)]
pub(super) struct Zone {
    origin: Name,
    subnets: Vec<Subnet>,
    /// Empty until the services are known.
    records: HashMap<Name, Vec<(RecordType, HashSet<RData>)>>,
    /// Namespaces with hosts that were left out, because of the limits.
    pub(super) incomplete: BTreeSet<String>,
    /// The records are those of an earlier process, so newer ones may be missing.
    pub(super) is_restored: bool,
}

impl Zone {
    /// Returns a zone whose services are not known yet.
    pub(super) fn new(network: &ClusterNetwork) -> Self {
        let origin = absolute(&network.dns_domain).unwrap_or_else(Name::root);
        Self {
            origin,
            subnets: network.pod_subnets().chain(network.service_subnets()).collect(),
            records: HashMap::new(),
            incomplete: BTreeSet::new(),
            is_restored: false,
        }
    }

    /// Adds all records.
    pub(super) fn with(
        mut self,
        services: &WatchedObjects<Service>,
        slices: &WatchedObjects<EndpointSlice>,
    ) -> Self {
        self.insert(self.origin.clone(), self.soa().data);
        self.add("dns-version", RData::TXT(TXT::new(vec!["1.1.0".to_owned()])));
        let (mut total, mut counts, mut incomplete) =
            (0, HashMap::<String, usize>::new(), BTreeSet::new());
        let mut fits = |namespace: &String, ports: &[NamedPort]| {
            let (count, more) = (counts.entry(namespace.clone()).or_default(), 3 + 2 * ports.len());
            if *count + more > MAX_NAMESPACE_RECORDS || total + more > MAX_RECORDS {
                incomplete.insert(namespace.clone());
                return false;
            }
            (*count, total) = (*count + more, total + more);
            true
        };
        for ((namespace, name), service) in services {
            let name = format!("{name}.{namespace}.svc");
            if let Some(target) = service.external_name.as_deref().and_then(absolute) {
                self.add(&name, RData::CNAME(CNAME(target)));
            }
            for address in service.addresses.iter().take_while(|_| fits(namespace, &service.ports))
            {
                self.add_host(&name, &name, *address, &service.ports);
            }
        }
        for ((namespace, _), slice) in slices {
            if is_of_headless(namespace, slice, services) {
                let name = format!("{}.{namespace}.svc", slice.service);
                for (host, address) in
                    slice.endpoints.iter().take_while(|_| fits(namespace, &slice.ports))
                {
                    self.add(&name, (*address).into());
                    self.add_host(&name, &format!("{host}.{name}"), *address, &slice.ports);
                }
            }
        }
        Self { incomplete, ..self }
    }

    /// Adds the address, reverse and SRV records of one host of a service.
    fn add_host(&mut self, service: &str, host: &str, address: IpAddr, ports: &[NamedPort]) {
        let Some(host) = self.name(host) else { return };
        self.insert(host.clone(), address.into());
        self.insert(address.into(), RData::PTR(PTR(host.clone())));
        for NamedPort { labels, number } in ports {
            let record = RData::SRV(SRV::new(0, 100, *number, host.clone()));
            self.add(&format!("{labels}.{service}"), record.clone());
            // Not in the specification, but members of a StatefulSet commonly find each other by it.
            self.add(service, record);
        }
    }

    fn add(&mut self, relative: &str, data: RData) {
        if let Some(name) = self.name(relative) {
            self.insert(name, data);
        }
    }

    /// Adds a record. The names above it exist from now on (RFC 8020).
    fn insert(&mut self, name: Name, data: RData) {
        let mut parent = name.base_name();
        let sets = self.records.entry(name).or_default();
        match sets.iter_mut().find(|(kind, _)| *kind == data.record_type()) {
            Some((_, set)) => set.extend((set.len() < MAX_SET).then_some(data)),
            None => sets.push((data.record_type(), [data].into())),
        }
        while self.origin.zone_of(&parent) && !self.records.contains_key(&parent) {
            self.records.insert(parent.clone(), Vec::new());
            parent = parent.base_name();
        }
    }

    /// `None` if it is too long.
    fn name(&self, relative: &str) -> Option<Name> {
        Name::from_ascii(relative).ok()?.append_domain(&self.origin).ok()
    }

    /// Returns the record for a negative answer about this name; `None` outside of the zone.
    pub(super) fn authority(&self, name: &Name) -> Option<Record> {
        self.origin.zone_of(name).then(|| self.soa())
    }

    fn soa(&self) -> Record {
        let origin = || self.origin.clone();
        // There are no secondary servers, so only the last number has an effect.
        Record::from_rdata(
            origin(),
            TTL,
            RData::SOA(SOA::new(origin(), origin(), 1, 7200, 1800, 86_400, TTL)),
        )
    }

    pub(super) fn lookup(&self, name: &Name, asked: RecordType) -> Lookup {
        let is_asked =
            |kind| asked == RecordType::ANY || [asked, RecordType::CNAME].contains(&kind);
        if let Some(sets) = self.records.get(name) {
            // One set answers ANY too (RFC 8482).
            let set = sets.iter().find(|(kind, _)| is_asked(*kind));
            return Lookup::Found(set.into_iter().flat_map(|(_, set)| set).cloned().collect());
        }
        let is_in_zone = self.origin.zone_of(name);
        let is_own_address = || {
            name.parse_arpa_name().is_ok_and(|found| {
                found.prefix_len() == found.max_prefix_len()
                    && self.subnets.iter().any(|subnet| subnet.contains(found.addr()))
            })
        };
        if !is_in_zone && !is_own_address() {
            Lookup::Foreign
        } else if self.records.is_empty() {
            Lookup::Unknown
        } else if let Some(mut found) = self.pod(name).filter(|_| is_in_zone) {
            found.retain(|data| is_asked(data.record_type()));
            Lookup::Found(found)
        } else if self.is_restored && (!is_in_zone || self.records.contains_key(&name.base_name()))
        {
            // It may be new. Names below a missing one are denied: a search list makes them of every name with a
            // dot, and musl ends its search at a SERVFAIL.
            Lookup::Unknown
        } else {
            Lookup::Missing
        }
    }

    /// Returns the records of `ADDRESS.NAMESPACE.pod` with dashes in the address, or of a name above it.
    fn pod(&self, name: &Name) -> Option<Vec<RData>> {
        let name = name.to_lowercase();
        let labels: Vec<_> = name.iter().rev().skip(self.origin.iter().len()).collect();
        match labels[..] {
            [b"pod"] | [b"pod", _] => Some(Vec::new()),
            [b"pod", _, dashed] => {
                let dashed = str::from_utf8(dashed).ok()?;
                let with = |separator| dashed.replace('-', separator).parse::<IpAddr>().ok();
                let address = with(".").or_else(|| with(":"))?;
                Some(vec![address.into()])
            }
            _ => None,
        }
    }
}

fn absolute(text: &str) -> Option<Name> {
    let mut name = Name::from_ascii(text).ok()?;
    name.set_fqdn(true);
    Some(name)
}
