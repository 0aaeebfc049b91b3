//! `time set`.

use clap::Args;
use muster_messages::OperatorMethod;
use muster_messages::operator::{SetTimeReply, SetTimeRequest};
use muster_types::UnixMillis;
use serde::Serialize;

use crate::cli::failure::CommandFailure;
use crate::client::ApiClient;
use crate::clock::{format_span, now};
use crate::output::{Printer, Render};

/// Give this workstation's time to a cluster of Muster OS that has no time server
///
/// It sets the clock of one control-plane node, and all nodes follow it. It also reaches a cluster whose time is so
/// wrong that other commands refuse its certificates.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  musterctl time set")]
pub(crate) struct SetTime {}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct TimeStep {
    step_ms: i64,
}

impl Render for TimeStep {
    fn text(&self) -> String {
        let direction = if self.step_ms < 0 { "back" } else { "forward" };
        format!(
            "set the cluster's time {direction} by {}; `musterctl time -n all` shows the nodes follow",
            format_span(self.step_ms.unsigned_abs())
        )
    }
}

impl SetTime {
    pub(super) async fn run(
        self,
        api: &mut ApiClient,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        api.ignores_dates = true;
        let what = "set the cluster's time";
        let call = api.call(
            OperatorMethod::SetTime.idempotency(),
            what,
            SetTimeRequest::default(),
            async |client, mut request| {
                // The connection and earlier attempts have taken time.
                request.get_mut().time_ms = UnixMillis::from(now()).as_millis();
                client.set_time(request).await
            },
        );
        let SetTimeReply { step_ms } = call.await?;
        Ok(out.show(&TimeStep { step_ms })?)
    }
}
