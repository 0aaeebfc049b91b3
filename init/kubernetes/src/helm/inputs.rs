//! The inputs of a run of Helm.

use std::path::PathBuf;

use zeroize::Zeroizing;

use crate::host::KubernetesHost;
use crate::registry_logins::RegistryLogin;
use crate::spec::SpecReceiver;

/// What one attempt needs besides the chart.
#[derive(Debug, Default)]
pub struct ChartInputs {
    /// The file of an uploaded chart, if this node has it.
    pub archive: Option<PathBuf>,
    pub access: ChartAccess,
    /// The texts that no message may repeat.
    pub secrets: Vec<String>,
}

/// Helm on this node.
#[derive(Debug, Clone)]
pub struct Helm {
    pub host: KubernetesHost,
    pub specs: SpecReceiver,
}

/// The credentials and certificates for the host of a chart.
#[derive(Default)]
pub struct ChartAccess {
    pub login: Option<RegistryLogin>,
    /// PEM.
    pub authorities: Option<Zeroizing<String>>,
    /// A certificate and its key, as PEM.
    pub identity: Option<Zeroizing<String>>,
    pub skips_verification: bool,
}
