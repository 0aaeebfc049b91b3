//! Prepares kube-proxy's tables of nftables for its next start.
//!
//! kube-proxy empties the chain of an endpoint that has gone, and deletes it only at a later change. A new process
//! takes every chain of an endpoint for complete. So if the endpoint has returned by then, or if the table was flushed,
//! the chain stays empty and the Service refuses connections until the next full sync, an hour later.

use std::collections::BTreeSet;
use std::io;

use serde::Deserialize;

use super::nft::{self, Listing};
use crate::host::KubernetesHost;
use crate::json::text;

const TABLE: &str = "kube-proxy";

/// The listing of a table without the content of its rules, which is large in a large cluster.
#[derive(Deserialize)]
struct Table {
    nftables: Vec<Object>,
}

#[derive(Deserialize)]
struct Object {
    chain: Option<Chain>,
    rule: Option<Rule>,
}

#[derive(Deserialize)]
struct Chain {
    name: String,
    handle: u64,
}

#[derive(Deserialize)]
struct Rule {
    chain: String,
}

/// Renames the empty chains of endpoints, so that kube-proxy writes new ones. It must not be running.
pub(crate) async fn retire_empty_proxy_chains(host: &KubernetesHost) -> io::Result<()> {
    let tables = Listing::of(host, &["tables"]).await?;
    for table in tables.all("table").filter(|table| table["name"] == TABLE) {
        let family = text(&table["family"]);
        let script = renames(family, &nft::list(host, &["table", family, TABLE]).await?);
        if !script.is_empty() {
            nft::run(host, &script).await?;
        }
    }
    Ok(())
}

/// A chain that a rule refers to cannot be deleted here. kube-proxy deletes every unused one with a slash in its name.
fn renames(family: &str, table: &Table) -> String {
    let rules = table.nftables.iter().filter_map(|object| object.rule.as_ref());
    let filled: BTreeSet<_> = rules.map(|rule| &rule.chain).collect();
    let chains = table.nftables.iter().filter_map(|object| object.chain.as_ref());
    let empty = chains.filter(|chain| is_endpoint(&chain.name) && !filled.contains(&chain.name));
    let rename = |Chain { name, handle }: &Chain| {
        format!("rename chain {family} {TABLE} {name} retired/{handle}\n")
    };
    empty.map(rename).collect()
}

/// The name goes into a script, so it may have only the characters that kube-proxy uses.
fn is_endpoint(chain: &str) -> bool {
    chain.starts_with("endpoint-")
        && chain.chars().all(|letter| letter.is_ascii_alphanumeric() || "_./-".contains(letter))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_the_empty_chains_of_endpoints_are_renamed() {
        let empty = "endpoint-5OJB2KTY-default/web/tcp/http__fd00..5/80";
        let filled = "endpoint-ULMVA6XW-default/web/tcp/http__fd00..6/80";
        let listing = json!({"nftables": [
            {"table": {"name": TABLE, "handle": 1}},
            {"chain": {"name": "firewall-check", "handle": 2}},
            {"chain": {"name": empty, "handle": 3}},
            {"chain": {"name": filled, "handle": 4}},
            {"chain": {"name": "endpoint-a; flush ruleset", "handle": 5}},
            {"rule": {"chain": filled, "handle": 6, "expr": []}},
        ]});
        let script = renames("ip6", &serde_json::from_value(listing).unwrap());
        assert_eq!(script, format!("rename chain ip6 kube-proxy {empty} retired/3\n"));
    }
}
