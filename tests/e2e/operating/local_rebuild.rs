//! The first key for backups, and the rebuild of a local cluster from a backup and that key.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};

use super::local::{User, names, text};

/// Returns the files below a directory that have this text.
fn files_with(directory: &Path, wanted: &str) -> Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(directory)? {
        let path = entry?.path();
        if path.is_dir() {
            found.extend(files_with(&path, wanted)?);
        } else if fs::read_to_string(&path).is_ok_and(|text| text.contains(wanted)) {
            found.push(path);
        }
    }
    Ok(found)
}

impl User {
    /// Runs a command line without quotes, in which `~` is the home directory. Fails unless it succeeds.
    fn run(&self, line: &str) -> Result<String> {
        self.attempt(line)?.success()
    }

    fn attempt(&self, line: &str) -> Result<muster_tests::ctl::CommandOutput> {
        let line = line.replace("~/", &self.path("").display().to_string());
        self.ctl(&line.split(' ').collect::<Vec<_>>())
    }

    fn pinned(&self, context: &str) -> Result<(String, String)> {
        let shown = self.attempt(&format!("context show --context {context} -o json"))?.json()?;
        let authorities = self.path(context.trim_start_matches("~/")).join("authorities.pem");
        Ok((text(&shown, "clusterId").to_owned(), fs::read_to_string(authorities)?))
    }
}

/// Makes a cluster with a setting and a second operator, takes `demo.backup`, and destroys the cluster. Returns its key.
fn lose_a_cluster(user: &User) -> Result<PathBuf> {
    let created = user.create("demo", "1", "1")?;
    let directory = PathBuf::from(text(&created, "directory"));
    let key = directory.join("backup.key");
    ensure!(fs::metadata(&key)?.permissions().mode() & 0o777 == 0o600);
    user.run("backup ~/first.backup")?;

    let written = fs::read_to_string(&key)?;
    let private = written.lines().last().context("the file is empty")?;
    ensure!(files_with(&user.path(""), private)? == [key], "the private key has left its file");
    ensure!(files_with(&user.path("config"), "age1")?.is_empty(), "a context has the public key");

    fs::write(user.path("settings.yaml"), "machine: {nodeLabels: {kept: survivor}}")?;
    user.run("config apply -f ~/settings.yaml")?;
    let public = user.run("operator keygen ~/robot.key")?;
    user.run(&format!("operator add robot --role backup --key {} --out ~/robot", public.trim()))?;
    fs::rename(user.path("robot.key"), user.path("robot/operator.key"))?;
    fs::create_dir(user.path("old"))?;
    for name in ["context.yaml", "operator.key", "authorities.pem"] {
        fs::copy(user.path("config/contexts/demo").join(name), user.path("old").join(name))?;
    }
    user.run("backup ~/demo.backup")?;

    user.run("cluster destroy demo")?;
    ensure!(!directory.exists());
    files_with(&user.path("state"), private)?.pop().context("the key is gone with the cluster")
}

#[test]
fn a_destroyed_cluster_returns_from_its_backup_and_the_old_contexts_follow() -> Result<()> {
    let user = User::new()?;
    let key = lose_a_cluster(&user)?;
    let lost = user.pinned("~/old")?;
    let create = "cluster create --from-backup ~/demo.backup -o json --identity";

    user.run("os recovery-key ~/other.key")?;
    user.attempt(&format!("{create} ~/other.key"))?.failure(1)?;
    ensure!(!user.path("state/muster/clusters/demo").exists());

    let created = user.attempt(&format!("{create} {}", key.display()))?.json()?;
    ensure!(created["name"] == "demo" && names(&created, "nodes") == ["cp-1", "worker-1"]);
    ensure!(!Path::new(text(&created, "directory")).join("backup.key").exists());
    let early = user.attempt("members --context ~/old")?;
    ensure!(early.code != Some(0) && early.err.contains("restore --context demo"), "{early:?}");
    user.run("cluster stop demo")?;
    ensure!(user.ask(&["cluster", "start", "demo"])?["awaitsRestore"] == true);

    user.run("restore --yes")?;
    user.run("health --wait")?;
    ensure!(user.run("config get --context ~/old")?.contains("survivor"));
    user.run("backup ~/again.backup --context ~/robot")?;
    user.run(&format!("backup verify ~/again.backup --identity {}", key.display()))?;
    // With the old authority, a context would also trust a machine of the lost cluster.
    let new = user.pinned("~/config/contexts/demo")?;
    ensure!(new.0 != lost.0 && new.1 != lost.1);
    ensure!(user.pinned("~/old")? == new && user.pinned("~/robot")? == new);

    user.run("cluster stop demo")?;
    ensure!(user.ask(&["cluster", "start", "demo"])?["awaitsRestore"].is_null());
    Ok(())
}

#[test]
fn the_key_of_a_cluster_without_backups_is_not_kept() -> Result<()> {
    let user = User::new()?;
    user.create("demo", "1", "0")?;
    user.run("cluster destroy demo")?;
    ensure!(files_with(&user.path(""), "AGE-SECRET-KEY")?.is_empty());
    Ok(())
}
