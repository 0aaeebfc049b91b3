//! Checks of what `musterctl` prints: events, health checks, and no secret.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use muster_types::UnixMillis;
use serde::Deserialize;

use crate::{LabCluster, eventually};

/// An entry of `musterctl events`.
#[derive(Debug, Deserialize)]
pub struct Event {
    /// In UTC and with milliseconds, so the order of the texts is that of the times.
    pub time: String,
    pub source: String,
    pub event: String,
    pub subject: String,
}

/// A check of `musterctl health`.
#[derive(Debug, Deserialize)]
pub struct HealthCheck {
    pub id: String,
    /// `ok`, `notice`, `warning`, `unknown` or `failed`.
    pub result: String,
    pub detail: String,
    #[serde(default)]
    pub nodes: Vec<String>,
}

/// Returns the time that is this far ahead, in the format of `musterctl`.
pub fn time_after(span: Duration) -> String {
    UnixMillis::from(crate::operator::now() + span).to_rfc3339()
}

impl LabCluster {
    /// Returns the events of one kind, oldest first.
    pub fn events(&self, kind: &str) -> Result<Vec<Event>> {
        let mut listed = self.run("events --tail all -o json")?.json()?;
        let mut events: Vec<Event> = serde_json::from_value(listed["events"].take())?;
        events.retain(|one| one.event == kind);
        Ok(events)
    }

    /// Waits for the first event of one kind.
    pub fn until_event(&self, kind: &str) -> Result<Event> {
        eventually(&format!("the event {kind}"), || {
            self.events(kind)?.into_iter().next().context("there is none")
        })
    }

    /// Returns one check of `health`, also if the cluster is not healthy.
    pub fn health_check(&self, id: &str) -> Result<HealthCheck> {
        #[derive(Deserialize)]
        struct Health {
            checks: Vec<HealthCheck>,
        }
        let output = self.run("health -o json")?;
        ensure!(matches!(output.code, Some(0 | 3)), "{output:?}");
        let health: Health = serde_json::from_str(&output.out).context(output.err)?;
        let check = health.checks.into_iter().find(|check| check.id == id);
        check.with_context(|| format!("`health` has no check {id}"))
    }

    /// Waits until a check of `health` has this result.
    pub fn until_health_check(&self, id: &str, result: &str) -> Result<HealthCheck> {
        eventually(&format!("the result {result} of the check {id}"), || {
            let check = self.health_check(id)?;
            ensure!(check.result == result, "{check:?}");
            Ok(check)
        })
    }

    /// Checks that a line of `musterctl` prints no secret. It must print something and end with one of these exit
    /// codes, because a command that has failed proves nothing.
    pub fn ensure_hidden(&self, secret: &str, line: &str, codes: &[i32]) -> Result<()> {
        let output = self.run(line)?;
        let has_run = output.code.is_some_and(|code| codes.contains(&code));
        ensure!(has_run && !output.out.is_empty(), "`{line}` has failed: {output:?}");
        let is_shown = output.out.contains(secret) || output.err.contains(secret);
        ensure!(!is_shown, "`{line}` shows the secret: {output:?}");
        Ok(())
    }
}
