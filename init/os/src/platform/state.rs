//! What this boot has found out about its platform, and what the node still waits for.

use std::path::Path;

use anyhow::{Context as _, Result};
use muster_files::PRIVATE_MODE;
use serde::{Deserialize, Serialize};

use super::kind::Platform;
use super::vmware::GuestInfo;
use crate::paths::RUN;
use crate::run::{read_text, reason, write_file};

/// File in [`RUN`].
const FILE: &str = "platform.json";

/// Where the user data and the facts are.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum MetadataSource {
    #[default]
    None,
    NoCloudVolume,
    ConfigDrive,
    GuestInfo,
    Service,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct PlatformState {
    pub(super) platform: Platform,
    pub(super) source: MetadataSource,
    /// Why no node may start in this boot.
    pub(super) problem: Option<String>,
    /// Why the metadata service has not given the facts yet.
    pub(super) lacks_facts: Option<String>,
    /// Why any process can still read the user data from the hypervisor.
    pub(super) exposes_user_data: Option<String>,
}

impl PlatformState {
    /// Whoever attaches a `cidata` volume wants it read, on any platform.
    pub(super) fn new(platform: Platform, has_cidata: bool, has_config_drive: bool) -> Self {
        let source = match platform {
            _ if has_cidata => MetadataSource::NoCloudVolume,
            Platform::Metal => MetadataSource::None,
            Platform::NoCloud => MetadataSource::NoCloudVolume,
            Platform::Vmware => MetadataSource::GuestInfo,
            Platform::OpenStack if has_config_drive => MetadataSource::ConfigDrive,
            _ => MetadataSource::Service,
        };
        let pending = |is_so: bool| is_so.then(|| "it has not tried yet".to_owned());
        Self {
            platform: if has_cidata && platform == Platform::Metal {
                Platform::NoCloud
            } else {
                platform
            },
            source,
            problem: None,
            lacks_facts: pending(source == MetadataSource::Service),
            exposes_user_data: pending(platform == Platform::Vmware),
        }
    }

    pub(super) fn read() -> Option<Self> {
        serde_json::from_str(&read_text(Path::new(RUN).join(FILE))).ok()
    }

    pub(super) fn store(&self) -> Result<()> {
        let json = serde_json::to_vec(self).context("cannot encode the platform")?;
        write_file(Path::new(RUN).join(FILE), json, PRIVATE_MODE)
    }

    /// The user data stays until the machine has its own copy.
    pub(super) fn hide_user_data_if(&mut self, is_installed: bool) {
        if is_installed && self.exposes_user_data.is_some() {
            self.exposes_user_data =
                GuestInfo::default().erase_user_data().err().as_ref().map(reason);
        }
    }

    /// A member never waits for what may pass: that would end the trial of a new image.
    pub(super) fn waits_for(self, is_installed: bool, is_member: bool) -> Option<String> {
        let platform = self.platform;
        let facts = self
            .lacks_facts
            .map(|why| format!("waits for the metadata service of {platform}: {why}"));
        let erasure = self.exposes_user_data.filter(|_| is_installed);
        let erasure =
            erasure.map(|why| format!("waits for the erasure of guestinfo.userdata: {why}"));
        self.problem.or(facts.or(erasure).filter(|_| !is_member))
    }
}
