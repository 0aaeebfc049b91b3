//! `pki`: lists authorities and certificates, and replaces keys.

use std::path::PathBuf;
use std::time::SystemTime;

use clap::builder::PossibleValuesParser;
use clap::{Arg, ArgAction, Args, Subcommand};
use muster_messages::operator::disruption::rotate::Key;
use muster_messages::operator::disruption::{self, Kind};
use muster_messages::operator::{
    Authority, AuthorityKind, Leaf, NodeLeaves, ShowPkiReply, ShowPkiRequest,
};
use serde::Serialize;

use super::failure::{CommandError, CommandFailure, ExitCode, Incomplete};
use super::rollout::Start;
use super::{key_file, parse};
use crate::client::ApiClient;
use crate::clock::{format_relative, now, rfc3339};
use crate::output::{Printer, Render, non_empty, or_dash, table, unanswered};

/// Inspect certificates, and rotate authorities
#[derive(Debug, Subcommand)]
pub(crate) enum PkiCommand {
    /// Show every authority and every node's certificates, with their expiry
    #[command(after_help = "Examples:\n  musterctl pki show -n cp-1")]
    Show,
    Rotate(Box<Rotate>),
}

/// Replace keys without an outage, in three rollouts; the same command continues an aborted rotation
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    musterctl pki rotate machine etcd --watch\n  \
    musterctl pki rotate etcd --pause           with time for clients of etcd outside of the cluster\n  \
    musterctl pki rotate secrets --key-file new.key")]
pub(crate) struct Rotate {
    /// Authorities, the key that signs the tokens of service accounts, or the one that encrypts Secrets
    #[arg(value_name = "KEY", required = true, value_parser = PossibleValuesParser::new(KEYS.map(|(name, _)| name)))]
    keys: Vec<String>,
    /// Pause between the phases, until `musterctl rollout resume`; always so for keys that pods use
    #[arg(long)]
    pause: bool,
    /// File of the new key for Secrets, which a snapshot of etcd needs; it is created if it does not exist. A rotation
    /// that has begun continues without it
    #[arg(long, value_name = "FILE", value_parser = parse::path)]
    key_file: Option<PathBuf>,
    #[command(flatten)]
    start: Start,
}

/// Show the plan to rotate the CAs of the operator API and of Kubernetes; --dry-run=false starts it, as in talosctl
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  \
    musterctl rotate-ca\n  \
    musterctl rotate-ca --dry-run=false --kubernetes=false    the same as `pki rotate machine`")]
#[command(mut_args(|arg| match arg.get_id().as_str() {
    "dry_run" | "talos" | "kubernetes" => on_by_default(arg),
    _ => arg,
}))]
pub(crate) struct RotateCa {
    /// Rotate the CA of the nodes and the operator API
    #[arg(long)]
    talos: bool,
    /// Rotate the CA of Kubernetes, if the cluster runs it
    #[arg(long)]
    kubernetes: bool,
    #[command(flatten)]
    start: Start,
}

/// Gives a switch the form of talosctl: `--name=false` turns it off.
fn on_by_default(switch: Arg) -> Arg {
    let switch = switch.action(ArgAction::Set).value_name("BOOL").num_args(0..=1);
    switch.require_equals(true).default_value("true").default_missing_value("true")
}

#[derive(Debug, thiserror::Error)]
#[error("no CA is selected\ntry: without --talos=false, or musterctl pki rotate KEY")]
struct NothingToRotate;

impl CommandError for NothingToRotate {
    fn exit_code(&self) -> ExitCode {
        ExitCode::Usage
    }
}

impl RotateCa {
    pub(crate) async fn run(
        self,
        api: &mut ApiClient,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        let Self { talos, kubernetes, start } = self;
        let keys = [(talos, Key::Machine), (kubernetes, Key::Kubernetes)];
        let keys: Vec<i32> =
            keys.into_iter().filter_map(|(is_on, key)| is_on.then_some(key.into())).collect();
        if keys.is_empty() {
            return Err(NothingToRotate.into());
        }
        let is_dry_run = start.dry_run;
        start
            .run(Kind::Rotate(disruption::Rotate { keys, ..Default::default() }), api, out)
            .await?;
        if is_dry_run {
            out.note("This was a dry run; --dry-run=false starts the rotation.");
        }
        Ok(())
    }
}

const KEYS: [(&str, Key); 6] = [
    ("machine", Key::Machine),
    ("etcd", Key::Etcd),
    ("kubernetes", Key::Kubernetes),
    ("front-proxy", Key::FrontProxy),
    ("service-account", Key::ServiceAccount),
    ("secrets", Key::Secrets),
];

impl PkiCommand {
    pub(crate) async fn run(
        self,
        api: &mut ApiClient,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        if let Self::Rotate(rotate) = self {
            let Rotate { keys, pause, key_file, start } = *rotate;
            let named = KEYS.into_iter().filter(|(name, _)| keys.iter().any(|key| key == name));
            let mut rotation = disruption::Rotate {
                keys: named.map(|(_, key)| key.into()).collect(),
                pauses: pause,
                ..Default::default()
            };
            if let Some(path) = key_file {
                key_file::add_key(&mut rotation, &path, start.dry_run, api).await?;
            }
            return start.run(Kind::Rotate(rotation), api, out).await;
        }
        let mut reply = api.show_pki("show the PKI", ShowPkiRequest {}).await?;
        reply.nodes = api.keep_target_nodes(reply.nodes, |node| &node.node).await?;
        let silent = reply.nodes.iter().filter(|node| !node.unreachable.is_empty());
        let silent: Vec<_> = silent.map(|node| format!("{} did not answer", node.node)).collect();
        out.show_before_verdict(&PkiView::of(reply, now()))?;
        Incomplete::check(&silent, ExitCode::Unreachable)
    }
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct PkiView {
    #[serde(skip)]
    now: SystemTime,
    authorities: Vec<AuthorityView>,
    nodes: Vec<NodeLeavesView>,
    service_account_key: Option<String>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct AuthorityView {
    name: String,
    subject: String,
    not_before: Option<String>,
    not_after: Option<String>,
    #[serde(skip)]
    not_after_ms: i64,
    fingerprint: String,
    certificate: String,
}

#[derive(Debug, Serialize)]
struct NodeLeavesView {
    node: String,
    unreachable: Option<String>,
    leaves: Vec<LeafView>,
}

/// Certificate of a node. Private keys are never sent.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct LeafView {
    pub(super) name: String,
    pub(super) authority: String,
    subject: String,
    alternative_names: Vec<String>,
    not_before: Option<String>,
    not_after: Option<String>,
    renews: Option<String>,
    #[serde(skip)]
    pub(super) not_after_ms: i64,
    #[serde(skip)]
    pub(super) renew_at_ms: i64,
    fingerprint: String,
}

impl From<Leaf> for LeafView {
    fn from(leaf: Leaf) -> Self {
        Self {
            name: leaf.name,
            authority: AuthorityKind::word_of(leaf.authority),
            subject: leaf.subject,
            alternative_names: leaf.alternative_names,
            not_before: rfc3339(leaf.not_before_ms),
            not_after: rfc3339(leaf.not_after_ms),
            renews: rfc3339(leaf.renew_at_ms),
            not_after_ms: leaf.not_after_ms,
            renew_at_ms: leaf.renew_at_ms,
            fingerprint: leaf.fingerprint,
        }
    }
}

impl PkiView {
    fn of(reply: ShowPkiReply, now: SystemTime) -> Self {
        let ShowPkiReply { authorities, nodes, service_account_key } = reply;
        let authority = |a: Authority| AuthorityView {
            name: AuthorityKind::word_of(a.kind),
            subject: a.subject,
            not_before: rfc3339(a.not_before_ms),
            not_after: rfc3339(a.not_after_ms),
            not_after_ms: a.not_after_ms,
            fingerprint: a.fingerprint,
            certificate: a.certificate_pem,
        };
        let node = |n: NodeLeaves| NodeLeavesView {
            node: n.node,
            unreachable: non_empty(n.unreachable),
            leaves: n.leaves.into_iter().map(LeafView::from).collect(),
        };
        Self {
            now,
            authorities: authorities.into_iter().map(authority).collect(),
            nodes: nodes.into_iter().map(node).collect(),
            service_account_key: non_empty(service_account_key),
        }
    }
}

impl Render for PkiView {
    fn text(&self) -> String {
        let now = self.now;
        let short = |fingerprint: &str| fingerprint.chars().take(16).collect::<String>();
        let authorities = self.authorities.iter().map(|a| {
            [
                a.name.clone(),
                a.subject.clone(),
                format_relative(a.not_after_ms, now),
                short(&a.fingerprint),
            ]
        });
        let mut text = table(["AUTHORITY", "SUBJECT", "EXPIRES", "SHA-256"], authorities);
        let leaves = self.nodes.iter().flat_map(|node| {
            let missing = node.unreachable.iter().map(|why| {
                let none = || "-".to_owned();
                [node.node.clone(), none(), none(), none(), none(), none(), unanswered(why)]
            });
            let present = node.leaves.iter().map(|leaf| {
                [
                    node.node.clone(),
                    leaf.name.clone(),
                    leaf.authority.clone(),
                    format_relative(leaf.not_after_ms, now),
                    format_relative(leaf.renew_at_ms, now),
                    short(&leaf.fingerprint),
                    or_dash(leaf.alternative_names.join(" ")),
                ]
            });
            missing.chain(present).collect::<Vec<_>>()
        });
        let heads = ["NODE", "LEAF", "AUTHORITY", "EXPIRES", "RENEWS", "SHA-256", "NAMES"];
        text.push_str("\n\n");
        text.push_str(&table(heads, leaves));
        if let Some(key) = &self.service_account_key {
            text.push_str("\n\nservice-account key  ");
            text.push_str(&short(key));
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use muster_types::wire::NOT_ASKED;

    use super::*;
    use crate::output::testing::all_formats;

    #[test]
    fn the_pki_is_shown_in_every_form() {
        let leaf = Leaf {
            name: "node".to_owned(),
            authority: AuthorityKind::Machine.into(),
            subject: "CN=cp-1".to_owned(),
            alternative_names: vec!["cp-1".to_owned(), "10.0.0.1".to_owned()],
            not_before_ms: 1_700_000_000_000,
            not_after_ms: 1_700_086_400_000,
            renew_at_ms: 1_700_086_400_000,
            fingerprint: "ab".repeat(32),
        };
        let authority = Authority {
            kind: AuthorityKind::Machine.into(),
            subject: "CN=demo machine CA".to_owned(),
            not_before_ms: 1_700_000_000_000,
            not_after_ms: 1_700_086_400_000,
            fingerprint: "cd".repeat(32),
            certificate_pem: "-----BEGIN CERTIFICATE-----\n…\n".to_owned(),
        };
        let gone = NodeLeaves {
            node: "cp-2".to_owned(),
            leaves: Vec::new(),
            unreachable: "no answer".to_owned(),
        };
        let here =
            NodeLeaves { node: "cp-1".to_owned(), leaves: vec![leaf], unreachable: String::new() };
        let reply = ShowPkiReply {
            authorities: vec![authority],
            nodes: vec![here, gone],
            service_account_key: "ef".repeat(32),
        };
        let now = SystemTime::UNIX_EPOCH + Duration::from_secs(1_700_000_000);
        insta::assert_snapshot!(all_formats(&PkiView::of(reply, now)));
    }

    #[test]
    fn a_member_that_was_not_asked_is_not_unreachable() {
        let node = NodeLeaves { unreachable: NOT_ASKED.to_owned(), ..Default::default() };
        let reply = ShowPkiReply { nodes: vec![node], ..Default::default() };
        let text = PkiView::of(reply, SystemTime::UNIX_EPOCH).text();
        assert!(text.contains(NOT_ASKED) && !text.contains("unreachable"), "{text}");
    }
}
