//! Values that complete a command line: those of the selected cluster, of this user's contexts and of the
//! configuration's schema. The cluster answers within a bounded time, or there are none. Changes nothing.

use std::env;
use std::time::Duration;

use clap_complete::engine::{ArgValueCandidates, CompletionCandidate};
use muster_config::CLUSTER_CONFIG;
use muster_messages::hello::NodeRole;
use muster_messages::operator::access::Role;
use muster_messages::operator::{
    ConfigHistoryRequest, ListOperatorsRequest, ListTokensRequest, ListUnitsRequest, member, token,
};
use muster_types::text::sanitize;
use tokio::runtime;
use tokio::time::timeout;

use crate::client::{ApiClient, CallError, parse_endpoint};
use crate::context::ContextStore;

/// Time limit for the cluster's answer. A person waits for it.
const TIME_LIMIT: Duration = Duration::from_millis(1500);

/// Names of the members.
pub(crate) fn members() -> ArgValueCandidates {
    ArgValueCandidates::new(list_members)
}

/// Values of `--node`.
pub(crate) fn selectors() -> ArgValueCandidates {
    ArgValueCandidates::new(|| {
        let groups = ["all", "role=control-plane", "role=worker"].map(|group| candidate(group, ""));
        groups.into_iter().chain(list_members()).collect()
    })
}

fn list_members() -> Vec<CompletionCandidate> {
    let reply = ask(async |api| api.list_members().await).unwrap_or_default();
    let described = reply.members.into_iter().map(|one| {
        let (role, state) = (NodeRole::word_of(one.role), member::State::word_of(one.state));
        candidate(&one.name, &format!("{role}, {state}"))
    });
    described.collect()
}

/// Ids of the tokens.
pub(crate) fn tokens() -> ArgValueCandidates {
    ArgValueCandidates::new(move || {
        let call = async |api: &mut ApiClient| {
            api.list_tokens("list the tokens", ListTokensRequest {}).await
        };
        let described = ask(call).unwrap_or_default().tokens.into_iter().map(|one| {
            let state = token::State::word_of(one.state);
            candidate(&one.id, format!("{state} {}", one.description).trim_end())
        });
        described.collect()
    })
}

/// Names of the operators.
pub(crate) fn operators() -> ArgValueCandidates {
    ArgValueCandidates::new(move || {
        let call = async |api: &mut ApiClient| {
            let what = "list the operators";
            api.list_operators(what, ListOperatorsRequest {}).await
        };
        let operators = ask(call).unwrap_or_default().operators.into_iter();
        operators.map(|one| candidate(&one.name, &Role::word_of(one.role))).collect()
    })
}

/// Names of the units on the node that answers.
pub(crate) fn units() -> ArgValueCandidates {
    ArgValueCandidates::new(move || {
        let call =
            async |api: &mut ApiClient| api.list_units("list the units", ListUnitsRequest {}).await;
        let units = ask(call).unwrap_or_default().units.into_iter();
        units.map(|one| candidate(&one.name, "")).collect()
    })
}

/// Versions of the configuration.
pub(crate) fn versions() -> ArgValueCandidates {
    ArgValueCandidates::new(move || {
        let call = async |api: &mut ApiClient| {
            let what = "list the versions of the configuration";
            api.config_history(what, ConfigHistoryRequest {}).await
        };
        let revisions = ask(call).unwrap_or_default().revisions.into_iter();
        revisions.map(|one| candidate(&one.version.to_string(), &one.message)).collect()
    })
}

/// Fields of the cluster's configuration.
pub(crate) fn fields() -> ArgValueCandidates {
    ArgValueCandidates::new(|| {
        CLUSTER_CONFIG.fields().map(|field| candidate(field.path(), field.doc())).collect()
    })
}

/// Names of this user's contexts.
pub(crate) fn contexts() -> ArgValueCandidates {
    ArgValueCandidates::new(|| {
        let names = ContextStore::of_user().and_then(|store| store.names()).unwrap_or_default();
        names.iter().map(|name| candidate(name, "")).collect()
    })
}

/// Words that the program knows.
pub(crate) fn words(words: &'static [&'static str]) -> ArgValueCandidates {
    ArgValueCandidates::new(|| words.iter().map(|word| candidate(word, "")).collect())
}

/// Both may be another machine's words.
fn candidate(value: &str, help: &str) -> CompletionCandidate {
    let help = (!help.is_empty()).then(|| sanitize(help).into());
    CompletionCandidate::new(sanitize(value)).help(help)
}

/// Asks the selected cluster. Returns nothing if it does not answer in time.
fn ask<T>(question: impl AsyncFnOnce(&mut ApiClient) -> Result<T, CallError>) -> Option<T> {
    let words: Vec<_> = env::args_os().filter_map(|word| word.into_string().ok()).collect();
    let mut api = selected(&words)?;
    let runtime = runtime::Builder::new_current_thread().enable_all().build().ok()?;
    let answer = runtime.block_on(async { timeout(TIME_LIMIT, question(&mut api)).await });
    // The lookup of a name may go on.
    runtime.shutdown_background();
    answer.ok()?.ok()
}

/// Returns the cluster that the words of a command line select. It must have been contacted before: the
/// first contact would change the context.
fn selected(words: &[String]) -> Option<ApiClient> {
    let context = values(words, &["--context"]).pop().or_else(|| env::var("MUSTER_CONTEXT").ok());
    let context = ContextStore::of_user().ok()?.open(context.as_deref()).ok()?;
    context.description.cluster_id?;
    let endpoints = values(words, &["-e", "--endpoint"]);
    let endpoints = endpoints.iter().filter_map(|endpoint| parse_endpoint(endpoint).ok()).collect();
    Some(ApiClient::new(context, endpoints, Vec::new(), TIME_LIMIT))
}

/// Returns the values of an option that a command line has.
fn values(words: &[String], names: &[&str]) -> Vec<String> {
    let joined = |word: &String| {
        let (name, value) = word.split_once('=')?;
        names.contains(&name).then(|| value.to_owned())
    };
    let next = |pair: &[String]| names.contains(&pair[0].as_str()).then(|| pair[1].clone());
    words.iter().filter_map(joined).chain(words.windows(2).filter_map(next)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_option_is_found_in_both_forms() {
        let words = ["musterctl", "--context=a=b", "-e", "10.0.0.1", "--endpoint", "b", "-e"];
        let words = words.map(str::to_owned);
        assert_eq!(values(&words, &["--context"]), ["a=b"]);
        assert_eq!(values(&words, &["-e", "--endpoint"]), ["10.0.0.1", "b"]);
    }
}
