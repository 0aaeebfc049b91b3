//! The unit files of a node, from the templates in `deploy`. Pure.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};

use muster_config::DEFAULT_STATE_DIR;

use super::binaries::NODE_PREFIX;
use crate::machine::node_paths::DEFAULT_CONFIG;
use crate::machine::state_dir::OWN_DISKS;
use crate::process::fatal::FatalError;
use crate::startup::args::{Args, LogFormat};

/// First line of each generated file. A file without it is the administrator's, and is left alone.
pub(super) const HEADER: &str =
    "# Written by `musterd install`, which replaces it. Put your own settings into another file.\n";

pub(super) const SERVICE_FILE: &str = "/etc/systemd/system/musterd.service";
pub(super) const KUBERNETES_FILE: &str = "/etc/systemd/system/musterd.service.d/kubernetes.conf";
pub(super) const PODS_FILE: &str = "/etc/systemd/system/cri-containerd-.scope.d/50-muster.conf";

const SERVICE: &str = include_str!("../../../deploy/musterd.service");
const KUBERNETES: &str = include_str!("../../../deploy/kubernetes/musterd.conf");
const PODS: &str = include_str!("../../../deploy/kubernetes/pods.conf");

/// The directory that the service's `LogsDirectory` names.
const LOG_DIR: &str = "/var/log/muster";

/// What the units depend on.
pub(super) struct UnitSettings<'a> {
    /// The options that the service gets.
    pub(super) args: &'a Args,
    pub(super) state_dir: &'a Path,
    pub(super) audit_file: Option<&'a Path>,
    pub(super) etcd: Option<&'a Path>,
    /// Follows links. systemd does not: it fails at a directory of the service that is one, and waits for no mount
    /// behind it.
    pub(super) resolve: fn(&Path) -> PathBuf,
}

impl UnitSettings<'_> {
    pub(super) fn service(&self) -> Result<String, FatalError> {
        let is_link = |path: &str| (self.resolve)(Path::new(path)) != Path::new(path);
        let state_dir = self.state_paths()?;
        let mut writable = format!("{state_dir} /etc");
        if let Some(directory) = self.audit_file.and_then(Path::parent).map(self.resolve) {
            // With "-" the service starts while it is missing, and the node reports that.
            let mut optional = OsStr::new("-").to_owned();
            optional.push(directory);
            writable = format!("{writable} {}", quote(optional)?);
        }
        let mut values = vec![
            ("RequiresMountsFor", state_dir),
            ("ExecStart", self.command()?),
            ("ReadWritePaths", writable),
        ];
        if self.state_dir != Path::new(DEFAULT_STATE_DIR) || is_link(DEFAULT_STATE_DIR) {
            values.push(("StateDirectory", String::new()));
        }
        if is_link(LOG_DIR) {
            values.push(("LogsDirectory", String::new()));
        }
        if self.uses(&["/home", "/root", "/run/user"]) {
            values.push(("ProtectHome", "read-only".to_owned()));
        }
        if self.uses(&["/tmp", "/var/tmp"]) {
            values.push(("PrivateTmp", "no".to_owned()));
        }
        Ok(fill(SERVICE, &values))
    }

    /// Returns the drop-ins for the service and for containers.
    pub(super) fn kubernetes(&self) -> Result<(String, String), FatalError> {
        let mounts = format!("{} /var/lib/kubelet", self.state_paths()?);
        Ok((fill(KUBERNETES, &[]), fill(PODS, &[("RequiresMountsFor", mounts)])))
    }

    /// Returns the state directory, and the places outside of it to which its links lead.
    fn state_dirs(&self) -> Vec<PathBuf> {
        let real = (self.resolve)(self.state_dir);
        let linked = OWN_DISKS.into_iter().map(|name| (self.resolve)(&real.join(name)));
        let linked = linked.filter(|path| !path.starts_with(&real));
        [real.clone()].into_iter().chain(linked).collect()
    }

    fn state_paths(&self) -> Result<String, FatalError> {
        Ok(self.state_dirs().iter().map(quote).collect::<Result<Vec<_>, _>>()?.join(" "))
    }

    /// Returns true if the node needs a path below one of these directories.
    fn uses(&self, directories: &[&str]) -> bool {
        let named =
            [Some(self.state_dir), self.audit_file, self.etcd, self.args.restore_etcd.as_deref()];
        let paths =
            named.into_iter().flatten().flat_map(|path| [path.into(), (self.resolve)(path)]);
        paths
            .chain(self.state_dirs())
            .any(|path| directories.iter().any(|one| path.starts_with(one)))
    }

    fn command(&self) -> Result<String, FatalError> {
        let Args { state_dir, name, address, restore_etcd, log_format, .. } = self.args;
        let mut words = vec![
            format!("{NODE_PREFIX}/bin/muster-init --state-dir {} --", quote(self.state_dir)?),
            format!("{NODE_PREFIX}/bin/musterd --config {DEFAULT_CONFIG}"),
        ];
        for (flag, path) in [("--state-dir", state_dir), ("--restore-etcd", restore_etcd)] {
            words
                .extend(path.as_ref().map(quote).transpose()?.map(|path| format!("{flag} {path}")));
        }
        words.extend(self.args.allow_no_checksum.then(|| "--allow-no-checksum".to_owned()));
        words.extend(name.as_ref().map(|name| format!("--name {name}")));
        words.extend(address.map(|address| format!("--address {address}")));
        words.extend((*log_format == LogFormat::Json).then(|| "--log-format json".to_owned()));
        // Only command lines expand variables.
        Ok(words.join(" ").replace('$', "$$"))
    }
}

/// Returns the template with other values for these settings.
fn fill(template: &str, values: &[(&str, String)]) -> String {
    let line = |line: &str| {
        let name = line.split('=').next();
        match values.iter().find(|(setting, _)| Some(*setting) == name) {
            Some((setting, value)) => format!("{setting}={value}\n"),
            None => format!("{line}\n"),
        }
    };
    HEADER.to_owned() + &template.lines().map(line).collect::<String>()
}

/// Quotes a path as one word without specifiers (`systemd.syntax(7)`).
fn quote(path: impl AsRef<OsStr>) -> Result<String, FatalError> {
    let path = path.as_ref();
    // Lists of paths know no escapes for control characters, and systemd ignores a path with "..".
    let is_usable =
        |text: &&str| !text.contains(char::is_control) && text.split('/').all(|part| part != "..");
    let text = path.to_str().filter(is_usable).ok_or_else(|| {
        FatalError::Machine(format!(
            "a systemd unit cannot name the path \"{}\"; use one in UTF-8, without control characters and ..",
            path.to_string_lossy().escape_debug()
        ))
    })?;
    Ok(format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\"").replace('%', "%%")))
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;

    fn service(state_dir: &str) -> Result<String, FatalError> {
        let args = Args::parse_from(["musterd", "--name", "cp-1"]);
        let audit_file = Some(Path::new("/srv/audit/log"));
        let resolve = |path: &Path| match path.to_str() {
            Some("/var/lib/muster") => "/big/muster".into(),
            Some("/big/muster/etcd") => "/home/fast".into(),
            _ => path.to_owned(),
        };
        UnitSettings {
            args: &args,
            state_dir: Path::new(state_dir),
            audit_file,
            etcd: None,
            resolve,
        }
        .service()
    }

    #[test]
    fn a_unit_names_the_targets_of_links() {
        let unit = service("/var/lib/muster").unwrap();
        for line in [
            r#"RequiresMountsFor="/big/muster" "/home/fast""#,
            r#"ReadWritePaths="/big/muster" "/home/fast" /etc "-/srv/audit""#,
            "StateDirectory=",
            "LogsDirectory=muster",
            "ProtectHome=read-only",
        ] {
            assert!(unit.lines().any(|one| one == line), "{line}\n{unit}");
        }
    }

    #[test]
    fn a_path_stays_one_word_in_every_setting() {
        let unit = service(r#"/home/a "b" %h $X\"#).unwrap();
        for line in [
            r#"RequiresMountsFor="/home/a \"b\" %%h $X\\""#,
            r#"ReadWritePaths="/home/a \"b\" %%h $X\\" /etc "-/srv/audit""#,
            "StateDirectory=",
            "ProtectHome=read-only",
            "PrivateTmp=yes",
        ] {
            assert!(unit.lines().any(|one| one == line), "{line}\n{unit}");
        }
        assert!(
            unit.contains(r#"muster-init --state-dir "/home/a \"b\" %%h $$X\\" -- "#),
            "{unit}"
        );
        assert!(unit.contains("node.yaml --name cp-1\n"), "{unit}");
    }

    #[test]
    fn a_path_that_no_unit_can_name_is_refused() {
        for path in ["/a\nUser=nobody", "/a/../b"] {
            assert!(service(path).unwrap_err().to_string().contains("cannot name the path"));
        }
    }
}
