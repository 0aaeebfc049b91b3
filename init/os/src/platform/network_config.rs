//! Converts versions 1 and 2 of cloud-init's network configuration, as far as they describe plain interfaces. Pure.
//! Each value is parsed, because it goes into a file of systemd.

use std::net::{IpAddr, Ipv4Addr};

use anyhow::{Context as _, Result, anyhow, bail};
use muster_config::{Addressing, DeviceSelector, HostConfig, InterfaceConfig, RouteConfig};
use muster_types::Subnet;
use muster_types::text::quoted;
use serde_json::Value;

use super::document::{first, items, text};
use crate::hardware::Link;

/// Entries of a configuration.
pub(super) const MAX_ENTRIES: usize = 64;

/// A resolver asks no more servers than these.
const MAX_NAMESERVERS: usize = 3;

struct Converter<'a> {
    links: &'a [Link],
    /// Some stand for the machine's only interface.
    described: usize,
    interfaces: Vec<InterfaceConfig>,
    nameservers: Vec<IpAddr>,
    search_domains: Vec<String>,
}

pub(super) fn convert(config: &Value, links: &[Link]) -> Result<HostConfig> {
    let config = config.get("network").unwrap_or(config);
    if config.is_null() || config["config"] == "disabled" {
        return Ok(HostConfig::default());
    }
    let entries = items(&config["config"]);
    let ethernets: Vec<_> = config["ethernets"].as_object().into_iter().flatten().collect();
    if entries.len() + ethernets.len() > MAX_ENTRIES {
        bail!("it has more than {MAX_ENTRIES} entries");
    }
    let described =
        ethernets.len() + entries.iter().filter(|one| one["type"] == "physical").count();
    let (interfaces, nameservers, search_domains) = Default::default();
    let mut converter = Converter { links, described, interfaces, nameservers, search_domains };
    match text(&config["version"]).as_str() {
        "1" => entries.iter().try_for_each(|entry| converter.entry(entry))?,
        "2" => {
            let others = ["bonds", "bridges", "vlans"];
            if let Some(kind) = others
                .iter()
                .find(|kind| config[kind].as_object().is_some_and(|all| !all.is_empty()))
            {
                bail!("it has {kind}, and only plain interfaces are supported");
            }
            ethernets.into_iter().try_for_each(|(name, one)| converter.ethernet(name, one))?;
        }
        _ => bail!("it has neither `version: 1` nor `version: 2`"),
    }
    converter.nameservers.truncate(MAX_NAMESERVERS);
    Ok(HostConfig {
        interfaces: Some(converter.interfaces).filter(|all| !all.is_empty()),
        nameservers: Some(converter.nameservers).filter(|all| !all.is_empty()),
        search_domains: Some(converter.search_domains).filter(|all| !all.is_empty()),
        ..HostConfig::default()
    })
}

impl Converter<'_> {
    /// Adds an item of version 1.
    fn entry(&mut self, entry: &Value) -> Result<()> {
        match text(&entry["type"]).as_str() {
            "nameserver" => return self.resolver(&entry["address"], &entry["search"]),
            "physical" => {}
            kind => {
                bail!("it has the type {}, and only plain interfaces are supported", quoted(kind));
            }
        }
        let subnets = items(&entry["subnets"]);
        let has_lease = subnets.iter().any(|one| one["type"] == "dhcp" || one["type"] == "dhcp4");
        let mut addressing = Addressing { mtu: mtu(&entry["mtu"])?, ..Addressing::default() };
        for subnet in subnets {
            let kind = text(&subnet["type"]);
            match kind.as_str() {
                // Hetzner has left the type out.
                "static" | "static6" | "" => {
                    let (address, bits) = prefixed(
                        &text(&subnet["address"]),
                        &first(subnet, &["netmask", "prefix"]),
                    )?;
                    addressing.addresses.push(format!("{address}/{bits}"));
                    addressing.routes.extend(default_route(&subnet["gateway"])?);
                    for one in items(&subnet["routes"]) {
                        addressing.routes.push(route(one, &["network", "destination"], "gateway")?);
                    }
                }
                "dhcp" | "dhcp4" | "dhcp6" | "manual" => {}
                _ if kind.starts_with("ipv6_") => {}
                _ => bail!("it has a subnet of the unknown type {}", quoted(&kind)),
            }
            // Servers that are named would replace those of the lease.
            if !has_lease {
                self.resolver(&subnet["dns_nameservers"], &subnet["dns_search"])?;
            }
        }
        addressing.dhcp = has_lease.then_some(true);
        self.interface(&text(&entry["mac_address"]), &text(&entry["name"]), &addressing)
    }

    /// Adds an item of `ethernets` of version 2.
    fn ethernet(&mut self, name: &str, ethernet: &Value) -> Result<()> {
        let has_lease =
            ethernet["dhcp4"] == true || ["yes", "true"].contains(&&*text(&ethernet["dhcp4"]));
        let (dhcp, mtu) = (has_lease.then_some(true), mtu(&ethernet["mtu"])?);
        let mut addressing = Addressing { dhcp, mtu, ..Addressing::default() };
        for item in items(&ethernet["addresses"]) {
            // An address with options is the key of a mapping.
            let key = item.as_object().and_then(|options| options.keys().next().cloned());
            let (address, bits) = prefixed(&key.unwrap_or_else(|| text(item)), "")?;
            addressing.addresses.push(format!("{address}/{bits}"));
        }
        for key in ["gateway4", "gateway6"] {
            addressing.routes.extend(default_route(&ethernet[key])?);
        }
        for one in items(&ethernet["routes"]) {
            addressing.routes.push(route(one, &["to"], "via")?);
        }
        let (selector, resolver) = (&ethernet["match"], &ethernet["nameservers"]);
        self.resolver(&resolver["addresses"], &resolver["search"])?;
        let name = selector["name"].as_str().unwrap_or(name);
        self.interface(&text(&selector["macaddress"]), name, &addressing)
    }

    /// Selects by the MAC address. A name is that of another distribution, so it counts only without one.
    fn interface(&mut self, mac: &str, name: &str, addressing: &Addressing) -> Result<()> {
        // DHCP is the default, also for a card that is gone.
        if addressing.addresses.is_empty()
            && addressing.routes.is_empty()
            && addressing.mtu.is_none()
        {
            return Ok(());
        }
        let is_it = |link: &&Link| match name.strip_suffix('*') {
            _ if !mac.is_empty() => link.mac.eq_ignore_ascii_case(mac),
            _ if self.links.len() == 1 && self.described == 1 => true,
            Some(start) => link.name.starts_with(start),
            None => link.name == name,
        };
        let wanted = quoted(if mac.is_empty() { name } else { mac });
        let [link] = self.links.iter().filter(is_it).collect::<Vec<_>>()[..] else {
            bail!("the machine does not have exactly one interface {wanted}");
        };
        let device_selector =
            DeviceSelector { hardware_addr: Some(link.mac.clone()), ..DeviceSelector::default() };
        if self.interfaces.iter().any(|other| other.device_selector == device_selector) {
            bail!("it has the interface {wanted} twice");
        }
        let addressing = addressing.clone();
        self.interfaces.push(InterfaceConfig {
            device_selector,
            addressing,
            ..InterfaceConfig::default()
        });
        Ok(())
    }

    fn resolver(&mut self, servers: &Value, domains: &Value) -> Result<()> {
        for server in items(servers).iter().take(MAX_ENTRIES) {
            let server = address(&text(server))?;
            if !self.nameservers.contains(&server) {
                self.nameservers.push(server);
            }
        }
        for domain in items(domains).iter().take(MAX_ENTRIES).map(text) {
            let is_name = domain.bytes().all(|b| b.is_ascii_alphanumeric() || b"-_.".contains(&b));
            if !is_name || !(1..=253).contains(&domain.len()) {
                bail!("{} is not a search domain", quoted(&domain));
            }
            if !self.search_domains.contains(&domain) {
                self.search_domains.push(domain);
            }
        }
        Ok(())
    }
}

fn address(text: &str) -> Result<IpAddr> {
    text.parse().map_err(|_| anyhow!("{} is not an IP address", quoted(text)))
}

/// Parses an address with the length of its prefix. That follows a slash, or is `mask`: a number or a netmask.
fn prefixed(text: &str, mask: &str) -> Result<(IpAddr, u8)> {
    let (own, mask) = text.split_once('/').unwrap_or((text, mask));
    let length = |mask: u128| {
        let is_contiguous = mask.leading_ones() == mask.count_ones();
        u8::try_from(mask.leading_ones()).ok().filter(|_| is_contiguous)
    };
    let bits = match mask.parse() {
        Ok(IpAddr::V4(mask)) => length(u128::from(mask.to_bits()) << (128 - Ipv4Addr::BITS)),
        Ok(IpAddr::V6(mask)) => length(mask.to_bits()),
        Err(_) => mask.parse().ok(),
    };
    let own = address(own)?;
    let bits = bits.filter(|bits| Subnet::containing(own, *bits).is_some());
    bits.map(|bits| (own, bits))
        .with_context(|| format!("{own} has no valid prefix length or netmask"))
}

fn gateway(value: &Value) -> Result<Option<IpAddr>> {
    let gateway = Some(text(value)).filter(|text| !text.is_empty());
    // Nova writes zeros for a network on the link.
    Ok(gateway.as_deref().map(address).transpose()?.filter(|one| !one.is_unspecified()))
}

fn default_route(value: &Value) -> Result<Option<RouteConfig>> {
    Ok(gateway(value)?
        .map(|gateway| RouteConfig { gateway: Some(gateway), ..RouteConfig::default() }))
}

fn route(route: &Value, to: &[&str], via: &str) -> Result<RouteConfig> {
    let (gateway, to) = (gateway(&route[via])?, first(route, to));
    let metric = route["metric"].as_u64().and_then(|metric| metric.try_into().ok());
    if to == "default" && gateway.is_some() {
        return Ok(RouteConfig { network: None, gateway, metric });
    }
    let (network, bits) = prefixed(&to, &first(route, &["netmask", "prefix"]))?;
    Ok(RouteConfig { network: Subnet::containing(network, bits), gateway, metric })
}

fn mtu(value: &Value) -> Result<Option<u32>> {
    let bytes = text(value).parse().ok().filter(|bytes| (576..=65_535).contains(bytes));
    if bytes.is_none() && !value.is_null() {
        bail!("{} is not an MTU from 576 to 65535", quoted(&text(value)));
    }
    Ok(bytes)
}
