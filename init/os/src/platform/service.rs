//! One round of requests to a cloud's metadata service. What fails is asked again in the next round.

use std::time::Duration;

use anyhow::Result;

use super::document::ReadFile;
use super::http::{HttpClient, METADATA_ADDRESS, MetadataUrl, WIRE_SERVER_ADDRESS};
use super::kind::Platform;
use super::{aws, azure, gcp, hetzner, openstack, user_data};
use crate::hardware::Link;
use crate::run::copy;
use crate::stored::PlatformFacts;

/// Time limit of a request. Nova takes seconds for its first reply.
const TIMEOUT: Duration = Duration::from_secs(15);

type ReadFacts = fn(ReadFile<'_>, &[Link]) -> Result<PlatformFacts>;

pub(super) struct MetadataService {
    platform: Platform,
    pub(super) client: HttpClient,
    /// Azure's, until it has taken the report.
    wire_server: Option<HttpClient>,
    needs_facts: bool,
}

/// The results of a round; `None` for what was not asked.
#[derive(Default)]
pub(super) struct PollRound {
    pub(super) report: Option<Result<()>>,
    pub(super) facts: Option<Result<PlatformFacts>>,
    pub(super) user_data: Option<Result<String>>,
}

impl PollRound {
    /// Returns the failures that the console does not show to a member.
    pub(super) fn problems(&self) -> Vec<String> {
        let report = self.report.iter().filter_map(|result| result.as_ref().err());
        let facts = self.facts.iter().filter_map(|result| result.as_ref().err());
        let report = report.map(|why| format!("cannot report to Azure that it is ready: {why:#}"));
        report.chain(facts.map(|why| format!("cannot read its metadata: {why:#}"))).collect()
    }
}

impl MetadataService {
    /// `url` takes the place of all of the platform's addresses.
    pub(super) fn new(platform: Platform, url: Option<MetadataUrl>, needs_facts: bool) -> Self {
        let client = |usual: MetadataUrl| HttpClient::new(url.unwrap_or(usual), TIMEOUT);
        Self {
            platform,
            client: client(METADATA_ADDRESS.into()),
            wire_server: (platform == Platform::Azure).then(|| client(WIRE_SERVER_ADDRESS.into())),
            needs_facts,
        }
    }

    /// Returns true if only the user data may be left to ask for.
    pub(super) fn is_done(&self) -> bool {
        self.wire_server.is_none() && !self.needs_facts
    }

    pub(super) fn poll(&mut self, wants_user_data: bool, links: &[Link]) -> PollRound {
        // Whatever the configuration: without the report, Azure fails the deployment, and nobody reads the reason.
        let report = self.wire_server.as_ref().map(azure::report_ready);
        self.wire_server.take_if(|_| matches!(report, Some(Ok(()))));
        let mut round = PollRound { report, ..PollRound::default() };
        if !self.needs_facts && !wants_user_data {
            return round;
        }
        let token = (self.platform == Platform::Aws).then(|| aws::token(&self.client)).transpose();
        let (header, facts, path): (_, ReadFacts, _) = match self.platform {
            Platform::Aws => {
                let token = token.iter().flatten().next();
                (token.map(|token| (aws::HEADER, token.as_str())), aws::facts, aws::USER_DATA)
            }
            Platform::Gcp => (Some(gcp::HEADER), gcp::facts, gcp::USER_DATA),
            Platform::Azure => (Some(azure::HEADER), azure::facts, azure::USER_DATA),
            Platform::Hetzner => (None, hetzner::facts, hetzner::USER_DATA),
            Platform::OpenStack => (None, openstack::facts, openstack::USER_DATA),
            Platform::Metal | Platform::NoCloud | Platform::Vmware => return round,
        };
        let read = |path: &str| {
            token.as_ref().map_err(copy)?;
            self.client.get(path, header.as_slice())
        };
        round.facts = self.needs_facts.then(|| facts(&read, links));
        round.user_data = wants_user_data.then(|| user_data::decode(self.platform, read(path)?));
        self.needs_facts = matches!(round.facts, Some(Err(_)));
        round
    }
}
