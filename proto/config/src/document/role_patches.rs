//! Patches by role on a machine with `machine.type: auto`. Such a machine installs itself, partitions its disks and sets
//! up its network before it learns its role, so no patch by role may choose those.
//!
//! This is no problem of parsing: a member has a role, and starts with the same file.

use muster_types::{NodeName, Role};

use super::ConfigDocument;
use crate::fields::machine::ROLE;
use crate::fields::os::{DISKS, INSTALL_DISK, INSTALL_WIPE, INTERFACES};
use crate::patches::Patch;
use crate::problem::{ConfigError, ConfigProblem, Problems};

/// The fields that a machine acts on before it has a role.
fn device_paths() -> [&'static str; 5] {
    let selector = "machine.install.diskSelector";
    [INSTALL_DISK.path(), selector, INSTALL_WIPE.path(), DISKS.path(), INTERFACES.path()]
}

fn problems_of(patch: &Patch) -> impl Iterator<Item = ConfigProblem> {
    device_paths().into_iter().filter_map(|path| {
        let role = patch.role?;
        patch.change.at(path)?;
        let message = format!(
            "is in a patch for `role: {role}`, but a machine with `machine.type: auto` uses it before it has a role; \
             select the machines by `name`, `mac` or `uuid` instead, or set their machine.type"
        );
        Some(ConfigProblem { line: patch.change.line_of(path), path: path.to_owned(), message })
    })
}

impl ConfigDocument {
    /// Returns the value of `machine.type` for the node with that name; `None` for `auto`.
    fn declared_role(&self, name: &NodeName) -> Option<Role> {
        let patches = self.patches.of_name(name).map(|patch| &patch.change);
        let mut tree = self.base.clone();
        patches.for_each(|change| tree.merge(change));
        ROLE.find(&tree).flatten()
    }

    /// Returns the fields that patches by role choose for this machine, if it has no role.
    pub(super) fn devices_by_role(&self, name: &NodeName) -> Vec<ConfigProblem> {
        let found: Vec<_> = self.patches.of_name(name).flat_map(problems_of).collect();
        let has_role = || self.member_role.is_some() || self.declared_role(name).is_some();
        if found.is_empty() || has_role() { Vec::new() } else { found }
    }

    /// Refuses a file for machines that are not known yet, if a patch by role chooses the devices of one without a role.
    /// `unnamed` stands for the machines that the document does not name.
    pub fn check_devices_of_any_machine(&self, unnamed: &NodeName) -> Result<(), ConfigError> {
        if self.patches.all().flat_map(problems_of).next().is_none() {
            return Ok(());
        }
        let patterns = device_paths().into_iter().flat_map(|path| self.patches.with(path));
        let samples = patterns.filter_map(|pattern| pattern.replace(['*', '?'], "x").parse().ok());
        let mut names: Vec<NodeName> = samples.collect();
        names.extend(self.patches.names().cloned());
        names.push(unnamed.clone());
        let names = self.hostname().map_or(names, |only| vec![only]);
        let mut found: Vec<_> = names.iter().flat_map(|name| self.devices_by_role(name)).collect();
        let mut document = self.clone();
        for id in self.patches.all().filter_map(|patch| patch.machines.first()) {
            document = document.on_machine(std::slice::from_ref(id));
            let name = document.hostname().unwrap_or_else(|| unnamed.clone());
            found.extend(document.devices_by_role(&name));
        }
        let mut problems = Problems::default();
        problems.extend(ConfigError { problems: found });
        problems.finish(Some(()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DISK: &str = "disks: [{device: /dev/sdb, partitions: [{mountpoint: /var/mnt/a}]}]";
    const MAC: &str = "52:54:00:00:00:01";

    /// Returns the file of `init`, in which `worker-*` are workers and all others have `auto`, with one more patch.
    fn with_patch(selector: &str, machine: &str) -> ConfigDocument {
        let template = crate::tests::template().render();
        let patch = format!("  - {{match: {{{selector}}}, patch: {{machine: {{{machine}}}}}}}\n");
        ConfigDocument::parse_without_token(&format!("{}{patch}", *template)).unwrap()
    }

    fn is_refused(document: &ConfigDocument, name: &str) -> bool {
        document.effective(&name.parse().unwrap()).unwrap().check_devices_by_role().is_err()
    }

    #[test]
    fn only_a_machine_without_a_role_is_refused_and_for_the_patches_of_both_roles() {
        for machine in [
            DISK,
            "install: {disk: /dev/sda}",
            "install: {diskSelector: {model: a}}",
            "install: {wipe: true}",
            "network: {interfaces: [{interface: eth0, dhcp: true}]}",
        ] {
            for role in [Role::ControlPlane, Role::Worker] {
                let document = with_patch(&format!("role: {role}"), machine);
                assert!(is_refused(&document, "node-1"), "{role}: {machine}");
                assert!(!is_refused(&document, "worker-1"), "{role}: {machine}");
                assert!(!is_refused(&document.for_member(Some(role)), "node-1"));
            }
        }
        assert!(!is_refused(&with_patch("role: worker", "fleetLock: {port: 7}"), "node-1"));
        assert!(!is_refused(&with_patch("name: node-1", DISK), "node-1"));
        assert!(!is_refused(&with_patch("name: node-2, role: worker", DISK), "node-1"));
    }

    #[test]
    fn a_file_for_unknown_machines_is_refused_if_a_patch_can_select_one_without_a_role() {
        let unnamed = "muster-1".parse().unwrap();
        for (selector, is_accepted) in [
            ("role: worker", false),
            ("role: worker, name: db-1", false),
            ("role: control-plane, name: 'db-*'", false),
            (&format!("role: worker, mac: '{MAC}'"), false),
            ("role: worker, name: 'worker-*'", true),
            (&format!("mac: '{MAC}'"), true),
        ] {
            let checked = with_patch(selector, DISK).check_devices_of_any_machine(&unnamed);
            assert_eq!(checked.is_ok(), is_accepted, "{selector}");
        }
    }
}
