//! The files of an import, and the machines that they describe: complete documents, or bases with patches.

use std::path::{Path, PathBuf};
use std::time::SystemTime;

use muster_config::{SourceNode, SourcePlace};
use muster_types::Role;
use muster_types::text::short_lines;
use serde_json::json;

use super::convert::{HOSTNAME, Machine};
use super::foreign;
use crate::cli::config::talos::documents::role_of;
use crate::cli::config::talos::layer::{Layer, LayerError, apply_layers};
use crate::cli::config_files::{ConfigInputError, check_amount, list, reject_blanks, skipping};
use crate::cli::failure::CommandFailure;
use crate::cli::secret_sources::SecretSources;
use crate::output::print_notices;

/// Most levels of subdirectories. A link may lead back to a parent.
const MAX_DEPTH: usize = 3;

/// Most files of a directory.
const MAX_FILES: usize = 4096;

/// Most bytes of memory for the files, and again for the machines, each with its own copy of what they share. A usual
/// document takes 100 kB.
const MAX_WEIGHT: usize = 128 << 20;

/// The patches of the command line.
#[derive(Default)]
pub(super) struct Patches {
    pub(super) all: Vec<Layer>,
    pub(super) control_plane: Vec<Layer>,
    pub(super) worker: Vec<Layer>,
}

/// A file, and what it says about itself.
pub(super) struct File {
    layer: Layer,
    /// Position of the argument that names it or its directory.
    argument: usize,
    is_in_directory: bool,
    has_type: bool,
    role: Option<Role>,
    has_name: bool,
}

impl File {
    fn new(layer: Layer, argument: usize, is_in_directory: bool) -> Self {
        let mut root = SourceNode::new(&SourcePlace::default(), &json!({}));
        apply_layers(&mut root, &[&layer], &mut Vec::new());
        let text = |path: &str| root.at(path).and_then(SourceNode::text);
        let (kind, has_name) = (text("machine.type"), text(HOSTNAME).is_some());
        let (has_type, role) = (kind.is_some(), kind.and_then(role_of));
        Self { layer, argument, is_in_directory, has_type, role, has_name }
    }

    fn stem(&self) -> &str {
        Path::new(&self.layer.name).file_stem().and_then(|stem| stem.to_str()).unwrap_or_default()
    }

    fn is_base(&self) -> bool {
        self.has_type && !self.has_name
    }
}

/// Reads files and directories, in the order of the arguments and then of the names.
pub(super) fn read(arguments: &[PathBuf]) -> Result<Vec<File>, CommandFailure> {
    let (mut files, mut skipped, mut weight) = (Vec::new(), Vec::new(), 0);
    let mut others = Vec::new();
    for (argument, path) in arguments.iter().enumerate() {
        let is_directory = path.is_dir();
        let found =
            if is_directory { find(path, MAX_DEPTH, &mut skipped)? } else { vec![path.clone()] };
        if found.is_empty() {
            return Err(ConfigInputError::NoFiles(path.clone()).into());
        }
        if is_directory {
            check_amount(path, &found, (MAX_FILES, MAX_WEIGHT))?;
        }
        for path in found {
            let layer = Layer::read(&path, &mut SecretSources::none())?;
            add_weight(&mut weight, &layer).map_err(LayerError::Invalid)?;
            if let Some(why) =
                layer.documents().iter().find_map(|one| foreign::explain(&layer.name, one))
            {
                others.push(why);
            } else if is_directory && layer.is_empty() {
                skipped.push(skipping(&path, "it is empty"));
            } else {
                reject_blanks(layer.documents())?;
                files.push(File::new(layer.not_empty()?, argument, is_directory));
            }
        }
    }
    print_notices(skipped);
    // Without such a file the cluster would be another one.
    if others.is_empty() { Ok(files) } else { Err(LayerError::Invalid(short_lines(others)).into()) }
}

fn add_weight(total: &mut usize, layer: &Layer) -> Result<(), String> {
    *total += layer.weight;
    if *total <= MAX_WEIGHT {
        return Ok(());
    }
    Err(format!(
        "with {}, the documents take {} MiB of memory, at most {} are allowed; leave out their manifests, and \
         upload those later",
        layer.name,
        total.div_ceil(1 << 20),
        MAX_WEIGHT >> 20
    ))
}

fn find(
    directory: &Path,
    depth: usize,
    skipped: &mut Vec<String>,
) -> Result<Vec<PathBuf>, ConfigInputError> {
    let (mut files, directories) = list(directory)?;
    for below in directories {
        match depth.checked_sub(1) {
            Some(depth) => files.extend(find(&below, depth, skipped)?),
            None => skipped.push(skipping(&below, "it is nested too deeply")),
        }
    }
    Ok(files)
}

/// Converts each file that has a type or a host name. A file with neither is a patch for all machines.
pub(super) fn machines(
    files: &[File],
    patches: &Patches,
    now: SystemTime,
) -> Result<Vec<Machine>, String> {
    let (mut machines, mut mistakes, mut weight) = (Vec::new(), Vec::new(), 0);
    for file in files.iter().filter(|file| file.has_type || file.has_name) {
        match machine(file, files, patches, now, &mut weight) {
            Ok(machine) => machines.push(machine),
            Err(why) if weight > MAX_WEIGHT => return Err(why),
            Err(why) if mistakes.contains(&why) => {}
            Err(why) => mistakes.push(why),
        }
    }
    if machines.is_empty() && mistakes.is_empty() {
        mistakes.push("these files are only patches: none has machine.type\ntry: add controlplane.yaml and worker.yaml of `talosctl gen config`".to_owned());
    }
    if mistakes.is_empty() { Ok(machines) } else { Err(short_lines(mistakes)) }
}

fn machine(
    file: &File,
    files: &[File],
    patches: &Patches,
    now: SystemTime,
    weight: &mut usize,
) -> Result<Machine, String> {
    let base = if file.has_type { file } else { base_of(file, files)? };
    // A common file of an earlier argument lies beneath the base.
    let common = files.iter().filter(|one| !one.has_type && !one.has_name);
    let (beneath, above): (Vec<_>, Vec<_>) = common.partition(|one| one.argument < base.argument);
    let mut layers: Vec<_> =
        beneath.into_iter().chain([base]).chain(above).map(|one| &one.layer).collect();
    let of_role =
        if base.role == Some(Role::Worker) { &patches.worker } else { &patches.control_plane };
    layers.extend(patches.all.iter().chain(of_role));
    layers.extend((!file.has_type).then_some(&file.layer));
    layers.iter().try_for_each(|layer| add_weight(weight, layer))?;
    let mut machine = Machine::convert(&file.layer.name, &layers, now)?;
    let mut peers = files.iter().filter(|one| one.has_type && one.role == file.role);
    if file.is_base()
        && file.is_in_directory
        && role_of(file.stem()).is_none()
        && peers.nth(1).is_some()
    {
        let name = file.stem().parse();
        let why = |error| {
            format!("{}: it has no host name, and its own is none: {error}", file.layer.name)
        };
        machine.name = Some(name.map_err(why)?);
    }
    Ok(machine)
}

/// Returns the base of a node's patch: the one with the name of its directory, the only one, or that of the last
/// earlier argument.
fn base_of<'a>(file: &File, files: &'a [File]) -> Result<&'a File, String> {
    let bases: Vec<_> = files.iter().filter(|one| one.is_base()).collect();
    let directory = Path::new(&file.layer.name).parent().and_then(Path::file_name);
    let directory = directory.and_then(|name| name.to_str()).unwrap_or_default();
    let by_name = bases.iter().find(|base| base.stem() == directory.trim_end_matches('s'));
    let only = bases.first().filter(|_| bases.len() == 1);
    let earlier = bases.iter().rfind(|base| base.argument < file.argument && !base.is_in_directory);
    by_name.or(only).or(earlier).copied().ok_or_else(|| {
        format!(
            "{}: has no machine.type, and its base is not clear; name the base directly before it",
            file.layer.name
        )
    })
}

#[cfg(test)]
mod tests {
    use std::time::UNIX_EPOCH;

    use super::*;

    /// Returns the role, the name and the labels of each machine.
    fn import(files: &[(&str, &str)], arguments: &[&str]) -> Result<Vec<String>, String> {
        let directory = tempfile::tempdir().unwrap();
        for (name, machine) in files {
            let path = directory.path().join(name);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, format!("machine: {{{machine}}}")).unwrap();
        }
        let arguments: Vec<_> = arguments.iter().map(|name| directory.path().join(name)).collect();
        let found = machines(&read(&arguments).unwrap(), &Patches::default(), UNIX_EPOCH)?;
        let line = |one: &Machine| {
            let name = one.name.as_ref().map_or("*".to_owned(), ToString::to_string);
            format!(
                "{} {name} {}",
                one.role,
                one.own.get("machine.nodeLabels").unwrap_or(&json!({}))
            )
        };
        Ok(found.iter().map(line).collect())
    }

    #[test]
    fn a_node_is_its_base_with_the_common_patches_and_its_own() {
        let files = [
            ("common.yaml", "nodeLabels: {a: common}"),
            ("controlplane.yaml", "type: controlplane, nodeLabels: {a: base}"),
            ("worker.yaml", "type: worker"),
            ("workers/one.yaml", "network: {hostname: w}, nodeLabels: {a: own}"),
        ];
        let expected = [
            r#"control-plane * {"a":"common"}"#,
            r#"worker * {"a":"common"}"#,
            r#"worker w {"a":"own"}"#,
        ];
        assert_eq!(import(&files, &["."]).unwrap(), expected);
        let beneath = import(&files, &["common.yaml", "controlplane.yaml"]).unwrap();
        assert_eq!(beneath, [r#"control-plane * {"a":"base"}"#]);
    }

    #[test]
    fn files_of_a_directory_name_their_nodes_and_an_unclear_base_is_an_error() {
        let nodes = [("a.yaml", "type: worker"), ("b.yaml", "type: worker")];
        assert_eq!(import(&nodes, &["."]).unwrap(), ["worker a {}", "worker b {}"]);
        let unclear =
            [nodes[0], ("c.yaml", "type: controlplane"), ("d.yaml", "network: {hostname: d}")];
        assert!(import(&unclear, &["."]).unwrap_err().contains("base is not clear"));
        assert_eq!(import(&unclear, &["c.yaml", "a.yaml", "d.yaml"]).unwrap()[2], "worker d {}");
    }
}
