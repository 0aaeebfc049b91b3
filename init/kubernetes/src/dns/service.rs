//! The names of one service: its own, those of its endpoints and those of its ports. No I/O.

use std::collections::BTreeSet;
use std::net::IpAddr;

use hickory_proto::rr::rdata::SRV;
use hickory_proto::rr::{Name, RData, RecordType};

use super::lookup::{Lookup, RecordSet, absolute, below};
use super::objects::{EndpointSlice, NamedPort, Service};

/// Most pairs of an address and a port that one query looks at. It is twice the records of the longest message.
const MAX_TARGETS: usize = 8192;

/// A service with its endpoints.
#[derive(Debug)]
pub(super) struct ServiceNames {
    service: Service,
    slices: Vec<EndpointSlice>,
}

/// The part of a service that a name stands for.
#[derive(Debug, Clone, Copy)]
enum Selector<'a> {
    All,
    Host(&'a str),
    Port { name: &'a str, protocol: &'a str },
}

/// One port of one address.
#[derive(Debug)]
struct Target<'a> {
    /// `None` for the service itself.
    host: Option<&'a str>,
    address: IpAddr,
    /// `None` if it has no ports.
    port: Option<u16>,
}

impl ServiceNames {
    pub(super) fn new(service: Service) -> Self {
        Self { service, slices: Vec::new() }
    }

    pub(super) fn add(&mut self, slice: EndpointSlice) {
        // Most services have one.
        self.slices.reserve_exact(usize::from(self.slices.is_empty()));
        self.slices.push(slice);
    }

    /// Looks up `name`, which has the labels `rest` below the service, the topmost first.
    pub(super) fn lookup(
        &self,
        name: &Name,
        rest: &[&str],
        kind: RecordType,
        most: usize,
    ) -> Lookup {
        let selector = match (rest, &self.service.external_name) {
            ([], Some(target)) => return alias(target, kind),
            ([], None) => Selector::All,
            ([host], None) => Selector::Host(host),
            ([protocol, name], None) => Selector::Port { name, protocol },
            _ => return Lookup::Missing,
        };
        let is_srv = kind == RecordType::SRV;
        let mut targets = self.targets(selector, if is_srv { MAX_TARGETS } else { 1 });
        if targets.is_empty() {
            Lookup::Missing
        } else if is_srv {
            let service = name.trim_to(name.iter().len() - rest.len());
            Lookup::Found(srv_records(&service, &targets, most))
        } else {
            targets.sort_unstable_by_key(|target| target.address);
            targets.dedup_by_key(|target| target.address);
            Lookup::Found(RecordSet::of_addresses(targets.iter().map(|one| one.address), kind))
        }
    }

    /// Returns the selected addresses, each with at most `most_ports` of its selected ports.
    fn targets<'a>(&'a self, selector: Selector<'_>, most_ports: usize) -> Vec<Target<'a>> {
        let mut found = Vec::new();
        let mut add = |hosts: &mut dyn Iterator<Item = (Option<&'a str>, IpAddr)>,
                       all: &[NamedPort]| {
            let ports = selector.ports(all, most_ports);
            let targets = hosts.flat_map(|(host, address)| {
                ports.iter().map(move |&port| Target { host, address, port })
            });
            found.extend(targets.take(MAX_TARGETS - found.len()));
        };
        let Service { addresses, ports, .. } = &self.service;
        if addresses.is_empty() || matches!(selector, Selector::Host(_)) {
            for slice in &self.slices {
                let hosts = slice.endpoints.iter().filter(|(host, _)| selector.has_host(host));
                add(
                    &mut hosts.map(|(host, address)| (Some(host.as_str()), *address)),
                    &slice.ports,
                );
            }
        } else {
            add(&mut addresses.iter().map(|address| (None, *address)), ports);
        }
        found
    }
}

impl Selector<'_> {
    fn has_host(self, host: &str) -> bool {
        !matches!(self, Self::Host(wanted) if wanted != host)
    }

    fn ports(self, all: &[NamedPort], most: usize) -> Vec<Option<u16>> {
        let is_selected = |port: &&NamedPort| match self {
            Self::Port { name, protocol } => port.is_called(name, protocol),
            Self::All | Self::Host(_) => true,
        };
        if all.is_empty() && !matches!(self, Self::Port { .. }) {
            return vec![None];
        }
        all.iter().filter(is_selected).take(most).map(|port| Some(port.number)).collect()
    }
}

/// The result for a service of the type `ExternalName`. An address is no valid target.
fn alias(target: &str, kind: RecordType) -> Lookup {
    match absolute(target).filter(|_| target.parse::<IpAddr>().is_err()) {
        None => Lookup::Missing,
        Some(target) if [RecordType::A, RecordType::AAAA, RecordType::CNAME].contains(&kind) => {
            Lookup::Alias(target)
        }
        Some(_) => Lookup::Found(RecordSet::default()),
    }
}

/// Keeps the order of the targets. A client that gets only the first ones must get the same each time, or it would
/// take the others for removed.
fn srv_records(service: &Name, targets: &[Target<'_>], most: usize) -> RecordSet {
    let weight = u16::try_from(100 / targets.len()).unwrap_or_default().max(1);
    let (mut set, mut ports, mut hosts) = (RecordSet::of([]), BTreeSet::new(), BTreeSet::new());
    for &Target { host, address, port } in targets {
        let name = host.map_or_else(|| Some(service.clone()), |host| below(host, service));
        let Some((name, port)) = name.zip(port) else { continue };
        if ports.insert((host, port)) {
            set.records.push(RData::SRV(SRV::new(0, weight, port, name.clone())));
        }
        if hosts.insert((host, address)) {
            set.targets.push((name, address));
        }
        if set.records.len() >= most {
            break;
        }
    }
    set
}
