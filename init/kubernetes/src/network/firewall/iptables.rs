//! Muster's rules in the tables of iptables, of either variant.

use std::io;
use std::net::IpAddr;
use std::path::Path;

use muster_types::Subnet;

use super::rules::{AcceptRule, Chains, Effect, ListedRule};
use crate::program;

/// Runs iptables with the words of a line. None of them is a user's text.
pub(in crate::network) async fn run(iptables: &Path, line: &str) -> io::Result<String> {
    program::run(iptables, &["-w", "5"].into_iter().chain(line.split(' ')).collect::<Vec<_>>())
        .await
}

/// Masquerades the packets that leave the cluster. Returns true if that rule was missing.
pub(super) async fn masquerade(iptables: &Path, pods: Subnet) -> io::Result<bool> {
    let rule = format!("POSTROUTING -t nat -s {pods} ! -d {pods} -j MASQUERADE");
    if run(iptables, &format!("-C {rule}")).await.is_ok() {
        return Ok(false);
    }
    run(iptables, &format!("-A {rule}")).await.map(|_| true)
}

/// Adds each rule, or moves it, unless packets reach it. `dns`: the server's address, if it is of this family.
pub(super) async fn accept(
    iptables: &Path,
    rules: impl Iterator<Item = &AcceptRule>,
    dns: Option<IpAddr>,
) -> io::Result<()> {
    let mut chains = parse(&run(iptables, "-S").await?);
    for AcceptRule { chain, iptables: conditions, is_withdrawn, .. } in rules {
        let rule = format!("{conditions} -j ACCEPT");
        let (reached, rest) = chains.split(chain);
        if *is_withdrawn {
            if reached.iter().chain(rest).any(|listed| listed.identity == rule) {
                run(iptables, &format!("-D {chain} {rule}")).await?;
                chains = parse(&run(iptables, "-S").await?);
            }
            continue;
        }
        if reached.iter().any(|listed| listed.identity == rule) {
            continue;
        }
        // So a version that prints the rule in other words gets no second copy.
        run(iptables, &format!("-D {chain} {rule}")).await.ok();
        let change = match rest.first() {
            Some(refusal) => format!("-I {chain} {} {rule}", refusal.position),
            None => format!("-A {chain} {rule}"),
        };
        run(iptables, &change).await?;
        chains = parse(&run(iptables, "-S").await?);
    }
    if let Some(rule) = dns.map(refusal_rule)
        && !chains.split("OUTPUT").0.iter().any(|listed| listed.identity == rule)
        && run(iptables, &format!("-C OUTPUT {rule}")).await.is_err()
    {
        // Pods work without this rule, so a kernel that rejects it holds back nothing.
        run(iptables, &format!("-I OUTPUT {rule}")).await.ok();
    }
    Ok(())
}

/// Returns the rule that drops the kernel's refusal of a query while `musterd` restarts. A resolver repeats a query
/// without an answer, but fails at once after a refusal.
fn refusal_rule(dns: IpAddr) -> String {
    if dns.is_ipv6() {
        format!("-s {dns}/128 -p ipv6-icmp -m icmp6 --icmpv6-type 1/4 -j DROP")
    } else {
        format!("-s {dns}/32 -p icmp -m icmp --icmp-type 3/3 -j DROP")
    }
}

/// Reads the output of `iptables -S`.
fn parse(printed: &str) -> Chains {
    let mut chains = Chains::default();
    for (chain, rule) in
        printed.lines().filter_map(|line| line.strip_prefix("-A ")?.split_once(' '))
    {
        let rules = chains.0.entry(chain.to_owned()).or_default();
        let position = rules.last().map_or(1, |last| last.position + 1);
        rules.push(ListedRule { identity: rule.to_owned(), position, effect: effect(rule) });
    }
    chains
}

fn effect(rule: &str) -> Effect {
    // Leaves one word of each quoted text.
    let plain = rule.replace("\\\\", "").replace("\\\"", "");
    let plain = plain.split('"').step_by(2).collect::<Vec<_>>().join("_");
    let (mut words, mut is_general, mut target) = (plain.split(' '), true, "");
    while let Some(option) = words.next() {
        match option {
            "-j" | "-g" => target = words.next().unwrap_or_default(),
            "-p" | "-m" | "--comment" | "--reject-with" => _ = words.next(),
            "--state" | "--ctstate" => {
                is_general &= words.next().is_some_and(|all| all.contains("NEW"));
            }
            _ => is_general = false,
        }
    }
    match target {
        "RETURN" => Effect::Returns,
        "DROP" | "REJECT" if is_general => Effect::Refuses,
        chain if is_general => Effect::Jumps(chain.to_owned()),
        _ => Effect::Other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rules_go_before_a_general_refusal_and_after_particular_ones() {
        for (rule, refuses) in [
            ("-j REJECT --reject-with icmp-host-prohibited", true),
            ("-p udp -j DROP", true),
            (r#"-m comment --comment "no \" -s x" -m state --state NEW -j DROP"#, true),
            ("-j closed", true),
            ("-j half-open", false),
            ("-j LOG", false),
            ("-j FORWARD", false),
            ("-d 192.0.2.1/32 -j DROP", false),
            ("! -i eth0 -j DROP", false),
            ("-m conntrack --ctstate INVALID -j DROP", false),
        ] {
            let chains = parse(&format!(
                "-P FORWARD DROP\n-A FORWARD -i lo -j ACCEPT\n-A FORWARD {rule}\n-A closed -j DROP\n\
                 -A half-open -i eth0 -j RETURN\n-A half-open -j DROP\n"
            ));
            let refusal = chains.split("FORWARD").1.first().map(|rule| rule.position);
            assert_eq!(refusal, refuses.then_some(2), "{rule}");
        }
    }
}
