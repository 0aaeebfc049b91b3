//! The description of a unit, and the means to render its flags and files. Rendering has no I/O.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::Path;

use muster_types::kubernetes::{CommandLineFlags, UnitDescriptor};
use muster_units::supervisor::Privileges;
use muster_units::units::ProgramVersion;
use muster_units::units::UnitName;
use serde_json::json;
use zeroize::Zeroizing;

use super::{validation, version};
use crate::host::{KubernetesHost, RUN_DIR};
use crate::minors::{self, KubernetesFeature};
use crate::program;
use crate::spec::{KeyFile, LOCAL_ENDPOINT, NodeSpec, cluster_api_name};

/// Cipher suites for TLS 1.2: authenticated encryption with forward secrecy.
pub(super) const CIPHER_SUITES: [&str; 3] = [
    "TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256",
    "TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384",
    "TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305",
];

/// Lists to which an operator's value is appended. Another plugin must not turn `NodeRestriction` off, for example.
const EXTENDED_FLAGS: [&str; 4] =
    ["enable-admission-plugins", "feature-gates", "node-labels", "register-with-taints"];

/// The user that owns no file.
pub(super) const UNPRIVILEGED_USER: u32 = 65_534;

/// A unit. Its program has its name.
#[derive(Debug)]
pub struct UnitDefinition {
    pub name: UnitName,
    /// The condition of its first start. It keeps running if the condition no longer holds.
    pub after: StartDependency,
    /// The only keys that it can read.
    pub keys: &'static [KeyFile],
    /// Its TCP ports. The first one serves its health.
    pub(crate) ports: &'static [u16],
    pub(super) privileges: Privileges,
    pub(super) check: UnitProbe,
    /// Arguments that every version rejects in the validation of its options, before it acts.
    pub(super) invalid_flags: &'static [&'static str],
    pub(super) render: fn(&mut Renderer<'_>),
}

/// The condition of a start.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StartDependency {
    Nothing,
    /// This unit of the same node answers. It need not be healthy: kubelet may have to free the disk for that.
    Unit(UnitName),
    /// Any API server is ready, or that of the same node answers.
    Api,
}

/// The way in which a unit shows that it works.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum UnitProbe {
    /// It listens, and has the sandbox image.
    Runtime,
    /// `/healthz` over HTTP.
    Http,
    /// Also, its Node is ready and has the version of the program, and this process has renewed the lease.
    Node,
    /// `/healthz` over TLS.
    Controller,
    /// `/readyz`, and the role bindings exist.
    ApiServer,
}

/// Returns the privileges of a unit whose row has a user, for constants.
pub(super) const fn own_user(unit: &str) -> Privileges {
    Privileges::User(UnitDescriptor::of(unit).user.expect("the unit's row needs a user"))
}

/// Returns the addresses that flags make a component listen on. Other flags with a port name that of a peer.
fn listeners(flags: &CommandLineFlags) -> impl Iterator<Item = (&str, SocketAddr)> {
    flags.iter().filter_map(|(flag, value)| {
        let address = match flag.as_str() {
            "port" | "read-only-port" | "metrics-port" | "insecure-port" => {
                (Ipv4Addr::UNSPECIFIED, value.parse().ok()?).into()
            }
            flag if flag.ends_with("-bind-address") => value.parse().ok()?,
            _ => return None,
        };
        Some((flag.as_str(), address))
    })
}

impl UnitDefinition {
    /// Directory of its files.
    pub(crate) fn directory(&self) -> String {
        format!("{RUN_DIR}/{}", self.name)
    }

    pub(super) fn key_path(&self, file: KeyFile) -> String {
        format!("{}/{}.pem", self.directory(), file.as_str())
    }

    /// Lets the installed program parse and validate an operator's flags. It runs without privileges, and exits
    /// before it acts.
    pub async fn check_flags(
        &self,
        host: &KubernetesHost,
        flags: &CommandLineFlags,
    ) -> io::Result<()> {
        let (user, path) = (Privileges::User(UNPRIVILEGED_USER), host.program(self.name.as_str()));
        parse_flags(&path, flags).await?;
        if self.invalid_flags.is_empty() {
            return Ok(());
        }
        validation::check_values(user, &path, flags, self.invalid_flags).await
    }

    /// Lets a program whose minor version is unknown parse the flags that Muster gives it.
    pub(crate) async fn check_own_flags(
        &self,
        host: &KubernetesHost,
        spec: &NodeSpec,
    ) -> io::Result<()> {
        let version = self.version(host).await?;
        if version::is_known(version) {
            return Ok(());
        }
        let flags = self.rendered(host, spec, version.minor).flags;
        let parsed = parse_flags(&host.program(self.name.as_str()), &flags).await;
        parsed.map_err(|error| {
            io::Error::other(format!("{error}; Muster sets that, so upgrade Muster first"))
        })
    }

    /// Returns each flag that would make the unit listen on a TCP port in use, with the port. The unit itself may have
    /// its usual ports, and those of the `present` flags.
    pub fn busy_ports<'a>(
        &self,
        flags: &'a CommandLineFlags,
        present: &[CommandLineFlags],
    ) -> Vec<(&'a str, u16)> {
        let is_own = |port: u16| {
            self.ports.contains(&port)
                || present.iter().flat_map(listeners).any(|(_, own)| own.port() == port)
        };
        let is_busy = |at: SocketAddr| {
            TcpListener::bind(at).is_err_and(|error| error.kind() == io::ErrorKind::AddrInUse)
        };
        listeners(flags)
            .filter(|(_, at)| !is_own(at.port()) && is_busy(*at))
            .map(|(flag, at)| (flag, at.port()))
            .collect()
    }

    /// Asks the installed program for its version, as the unit's user.
    pub(crate) async fn version(&self, host: &KubernetesHost) -> io::Result<ProgramVersion> {
        let path = host.program(self.name.as_str());
        let printed =
            program::printed_version(self.privileges, &path).await.map_err(|error| match error
                .kind()
            {
                io::ErrorKind::PermissionDenied => io::Error::other(format!(
                    "{error}: let every user run it (chmod a+rx, its directories too)"
                )),
                _ => error,
            })?;
        version::parse(self.name.as_str(), &printed)
            .map_err(|why| io::Error::other(format!("{} {why}", path.display())))
    }

    /// Renders the unit for a minor version of its program.
    pub(super) fn rendered<'a>(
        &'a self,
        host: &'a KubernetesHost,
        spec: &'a NodeSpec,
        minor: u32,
    ) -> Renderer<'a> {
        let mut renderer = Renderer {
            unit: self,
            host,
            spec,
            minor,
            flags: CommandLineFlags::new(),
            files: BTreeMap::new(),
            writable: None,
            replaced_flags: Vec::new(),
        };
        (self.render)(&mut renderer);
        for (name, value) in spec.flags.get(self.name.as_str()).into_iter().flatten() {
            match renderer.flags.get(name) {
                _ if renderer.replaced_flags.contains(&name.as_str()) => {}
                // These have no effect without the mode `Webhook`, and the API server rejects them next to the file.
                _ if name.starts_with("authorization-webhook-")
                    && renderer.flags.contains_key("authorization-config") => {}
                Some(own) if EXTENDED_FLAGS.contains(&name.as_str()) => {
                    let both = format!("{own},{value}");
                    renderer.flag(name, both.trim_end_matches(','));
                }
                _ => renderer.flag(name, value),
            }
        }
        renderer
    }
}

/// Inputs and outputs of rendering one unit.
pub(super) struct Renderer<'a> {
    unit: &'a UnitDefinition,
    pub(super) host: &'a KubernetesHost,
    pub(super) spec: &'a NodeSpec,
    pub(super) minor: u32,
    pub(super) flags: CommandLineFlags,
    /// Content by path.
    pub(super) files: BTreeMap<String, Zeroizing<String>>,
    /// A directory that belongs to the unit's user.
    pub(super) writable: Option<&'static str>,
    /// Flags of the operator that the unit does not get, because one of its files has their meaning.
    pub(super) replaced_flags: Vec<&'static str>,
}

impl Renderer<'_> {
    /// Returns true if the unit's program has the feature. containerd has other version numbers, and must not ask.
    pub(super) fn has(&self, feature: KubernetesFeature) -> bool {
        feature.is_in(self.minor)
    }

    pub(super) fn flag(&mut self, name: &str, value: impl Display) {
        self.flags.insert(name.to_owned(), value.to_string());
    }

    /// Sets a flag to values with commas between them.
    pub(super) fn list(&mut self, name: &str, values: impl Iterator<Item = impl Display>) {
        self.flag(name, values.map(|value| value.to_string()).collect::<Vec<_>>().join(","));
    }

    /// Returns the path of one of the unit's keys.
    pub(super) fn key_path(&self, file: KeyFile) -> String {
        debug_assert!(self.unit.keys.contains(&file), "{} does not get {file:?}", self.unit.name);
        self.unit.key_path(file)
    }

    /// Sets flags to the path of a key.
    pub(super) fn key(&mut self, flags: &[&str], file: KeyFile) {
        for flag in flags {
            self.flag(flag, self.key_path(file));
        }
    }

    /// Adds a file, and sets flags to its path.
    pub(super) fn file(&mut self, flags: &[&str], name: &str, content: impl Display) {
        let path = format!("{}/{name}", self.unit.directory());
        for flag in flags {
            self.flag(flag, &path);
        }
        self.files.insert(path, format!("{content:#}\n").into());
    }

    /// Adds a kubeconfig for this node's API endpoint. Clients read its certificate again after a renewal.
    pub(super) fn kubeconfig(&mut self, flags: &[&str], user: KeyFile) {
        let (authority, user) = (self.key_path(KeyFile::Authority), self.key_path(user));
        let server = format!("https://{LOCAL_ENDPOINT}");
        let mut cluster = json!({"server": server, "certificate-authority": authority});
        // The endpoint's last probe is from before the pause of a virtual machine.
        if let Some(id) = self.spec.cluster {
            cluster["tls-server-name"] = cluster_api_name(id).into();
        }
        let config = json!({
            "apiVersion": "v1",
            "kind": "Config",
            "clusters": [{"name": "local", "cluster": cluster}],
            "users": [{"name": "local", "user": {"client-certificate": user, "client-key": user}}],
            "contexts": [{"name": "local", "context": {"cluster": "local", "user": "local"}}],
            "current-context": "local",
        });
        self.file(flags, "kubeconfig", config);
    }

    /// Sets the flags that all servers of the control plane have.
    pub(super) fn secure_serving(&mut self, certificate: KeyFile) {
        self.key(&["tls-cert-file", "tls-private-key-file"], certificate);
        self.flag("tls-min-version", "VersionTLS12");
        self.flag("tls-cipher-suites", CIPHER_SUITES.join(","));
        self.key(&["client-ca-file"], KeyFile::Authority);
        self.flag("profiling", false);
    }

    /// Sets the flags that all controllers have.
    pub(super) fn controller(&mut self, [server, client]: [KeyFile; 2]) {
        self.secure_serving(server);
        self.flag("bind-address", "127.0.0.1");
        self.kubeconfig(
            &["kubeconfig", "authentication-kubeconfig", "authorization-kubeconfig"],
            client,
        );
        // The authority of clients is given, so the start need not wait for the API server to publish it.
        self.flag("authentication-skip-lookup", true);
        // A standby looks at the lease every 1 to 2.2 of these. At the default of 2 s, that adds up to 9 s to a failover.
        self.flag("leader-elect-retry-period", "1s");
        if self.has(minors::INSECURE_PORT) {
            // Otherwise it serves plain HTTP on all addresses.
            self.flag("port", 0);
        }
    }
}

async fn parse_flags(path: &Path, flags: &CommandLineFlags) -> io::Result<()> {
    let given: Vec<_> = flags.iter().map(|(name, value)| format!("--{name}={value}")).collect();
    let arguments: Vec<_> = given.iter().map(String::as_str).chain(["--help"]).collect();
    let parsed = program::run_with(Privileges::User(UNPRIVILEGED_USER), path, &arguments).await;
    parsed.map(drop).map_err(shorten_unknown_flag)
}

/// Reduces the error about an unknown flag to that flag. The rest is the command line of the check, and a log line.
fn shorten_unknown_flag(error: io::Error) -> io::Error {
    let text = error.to_string();
    let Some((_, rest)) = text.rsplit_once("unknown flag: ") else { return error };
    let flag = rest.split(['"', ' ']).next().unwrap_or_default();
    io::Error::other(format!("unknown flag: {flag}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unknown_flag_is_named_without_the_command_line_of_the_check() {
        let shown = |text: &str| shorten_unknown_flag(io::Error::other(text)).to_string();
        let logged = r#"cannot run `kubelet --a=1 --help`: E0101 "failed" err="unknown flag: --a""#;
        assert_eq!(shown(logged), "unknown flag: --a");
        assert_eq!(shown("invalid argument"), "invalid argument");
    }
}
