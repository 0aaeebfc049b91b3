//! Muster's rules in a firewall that is written for nftables. A packet must pass every table, so a table of Muster's
//! own could not let it through.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::io;

use serde_json::Value;

use super::rules::{AcceptRule, Chains, Effect, ListedRule};
use crate::host::KubernetesHost;
use crate::json::{items, text};
use crate::network::nft::{self, Listing};

/// Adds the rules to each base chain that refuses packets by default. A table that fails holds back no other.
pub(super) async fn accept(host: &KubernetesHost, rules: &[AcceptRule]) -> io::Result<()> {
    let chains = Listing::of(host, &["chains"]).await?;
    let tables: BTreeSet<_> = (chains.all("chain").filter(|chain| is_firewall(chain)))
        .map(|chain| (text(&chain["family"]), text(&chain["table"])))
        .collect();
    let mut outcome = Ok(());
    for (family, table) in tables {
        let opened = async {
            let script = changes(&Listing::of(host, &["table", family, table]).await?, rules);
            if script.is_empty() { Ok(()) } else { nft::run(host, &script).await }
        };
        outcome = outcome.and(opened.await);
    }
    outcome
}

/// Returns true for a base chain of a filter that is neither Muster's, kube-proxy's nor one of iptables.
fn is_firewall(chain: &Value) -> bool {
    let [family, table, name, hook] =
        ["family", "table", "name", "hook"].map(|key| text(&chain[key]));
    let is_word =
        |name: &str| name.bytes().all(|b| b.is_ascii_alphanumeric() || b"_-./".contains(&b));
    let is_iptables = family != "inet"
        && ["filter", "mangle", "raw", "security"].contains(&table)
        && name == hook.to_uppercase();
    chain["type"] == "filter"
        && ["ip", "ip6", "inet"].contains(&family)
        && ["input", "forward", "output"].contains(&hook)
        && !(is_iptables || table == "kube-proxy" || table.starts_with("muster"))
        && is_word(table)
        && is_word(name)
}

/// Returns the script that opens a table; empty if it is open.
fn changes(table: &Listing, rules: &[AcceptRule]) -> String {
    let mut chains = Chains::default();
    for rule in table.all("rule") {
        chains.0.entry(text(&rule["chain"]).to_owned()).or_default().push(ListedRule {
            identity: text(&rule["comment"]).to_owned(),
            position: rule["handle"].as_u64().unwrap_or_default(),
            effect: effect(&rule["expr"]),
        });
    }
    let mut script = String::new();
    for chain in table.all("chain").filter(|chain| is_firewall(chain)) {
        let [family, table, name, hook] =
            ["family", "table", "name", "hook"].map(|key| text(&chain[key]));
        let (path, (reached, rest)) = (format!("{family} {table} {name}"), chains.split(name));
        let add = match rest.first() {
            Some(refusal) => Some(format!("insert rule {path} position {}", refusal.position)),
            None => (chain["policy"] == "drop").then(|| format!("add rule {path}")),
        };
        for rule in rules.iter().filter(|rule| rule.chain.eq_ignore_ascii_case(hook)) {
            let comment = format!("muster: {}", rule.nftables);
            let is_it = |listed: &&ListedRule| listed.identity == comment;
            let other_family = if rule.is_ipv6 { "ip" } else { "ip6" };
            let is_reached = reached.iter().any(|listed| is_it(&listed));
            if family == other_family || is_reached && !rule.is_withdrawn {
                continue;
            }
            for stale in reached.iter().chain(rest).filter(is_it) {
                _ = writeln!(script, "delete rule {path} handle {}", stale.position);
            }
            if let Some(add) = add.as_ref().filter(|_| !rule.is_withdrawn) {
                _ = writeln!(script, "{add} {} accept comment \"{comment}\"", rule.nftables);
            }
        }
    }
    script
}

fn effect(statements: &Value) -> Effect {
    let (mut is_general, mut effect) = (true, Effect::Other);
    for (kind, value) in items(statements).filter_map(|one| one.as_object()?.iter().next()) {
        match kind.as_str() {
            "return" => return Effect::Returns,
            "drop" | "reject" => effect = Effect::Refuses,
            "jump" | "goto" => effect = Effect::Jumps(text(&value["target"]).to_owned()),
            "counter" | "log" => {}
            "match" => {
                let left = &value["left"];
                let is_protocol = ["l4proto", "nfproto"].contains(&text(&left["meta"]["key"]))
                    || left["payload"]["field"] == "protocol";
                let is_new = left["ct"]["key"] == "state"
                    && value["op"] != "!="
                    && value["right"].to_string().contains("\"new\"");
                is_general &= is_protocol || is_new;
            }
            _ => is_general = false,
        }
    }
    if is_general { effect } else { Effect::Other }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn script(table: &str, policy: &str, rules: &[Value]) -> String {
        let chain = json!({"chain": {
            "family": "inet", "table": table, "name": "in", "type": "filter", "hook": "input", "policy": policy,
        }});
        let rules = rules.iter().zip(1..).map(|(rule, handle)| {
            json!({"rule": {"chain": "in", "handle": handle, "comment": rule["comment"], "expr": [rule["expr"]]}})
        });
        let all: Vec<_> = [chain].into_iter().chain(rules).collect();
        let (iptables, nftables) = (String::new(), "udp dport 1".to_owned());
        let wanted =
            AcceptRule { is_ipv6: false, chain: "INPUT", iptables, nftables, is_withdrawn: false };
        changes(&Listing(json!({"nftables": all})), &[wanted])
    }

    #[test]
    fn only_a_foreign_chain_that_refuses_by_default_is_changed() {
        let rule = "udp dport 1 accept comment \"muster: udp dport 1\"\n";
        let own = json!({"comment": "muster: udp dport 1", "expr": {"accept": null}});
        let reject = json!({"expr": {"reject": {}}});
        assert_eq!(script("a", "drop", &[]), format!("add rule inet a in {rule}"));
        assert_eq!(
            script("a", "accept", &[reject.clone(), own.clone()]),
            format!("delete rule inet a in handle 2\ninsert rule inet a in position 1 {rule}")
        );
        assert_eq!(script("a", "drop", &[own, reject]), "");
        assert_eq!(script("a", "accept", &[]), "");
        for table in ["muster-policy", "kube-proxy", "a; flush ruleset"] {
            assert_eq!(script(table, "drop", &[]), "");
        }
    }
}
