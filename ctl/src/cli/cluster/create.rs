//! `cluster create`.

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, ValueEnum};
use muster_config::{BUNDLED, Heirs};
use muster_messages::hello::NodeRole;
use muster_types::error::chain;
use muster_types::text::counted;
use muster_types::{DEFAULT_PORT, NodeName, Role};
use rustix::process::geteuid;
use serde::Serialize;
use zeroize::Zeroizing;

use super::destroy::remove_cluster;
use super::error::LocalError;
use super::find::{self, default_directory};
use super::run::{healthy_timeout, run_until_healthy};
use crate::cli::context::report_context_switch;
use crate::cli::failure::CommandFailure;
use crate::cli::first_settings::FirstSettingsOptions;
use crate::cli::init::{
    DEFAULT_FOUNDERS, FromBackupOptions, InitError, LostCluster, NewCluster, RebuildView, free_name,
};
use crate::cli::kubeconfig::KubeconfigError;
use crate::cli::os::{add_encryption, find_image, write_disk};
use crate::cli::{kubeconfig, parse};
use crate::client::{ApiClient, CALL_TIMEOUT};
use crate::components::find_kubernetes;
use crate::context::{ContextStore, FIRST_SETTINGS, RECOVERY_KEY};
use crate::files::{self, FileError};
use crate::local::{
    AddressBlock, Bridge, ClusterRecord, DockerEngine, DockerOptions, DockerRecord, Firmware,
    LocalCluster, LocalClusterNode, LocalMachinesRecord, NodePrograms, PROGRAMS_DIR, Provider,
    QemuRecord, docker_subnets, find_block, has_kvm, routes,
};
use crate::output::{Printer, Render, print_notice};

const DEFAULT_NAME: &str = "demo";
const MAX_WORKERS: u8 = 100;

/// Start a cluster on this machine and wait until it is healthy
#[derive(Debug, Args)]
#[expect(clippy::struct_excessive_bools, reason = "flags of the command line")]
pub(crate) struct Create {
    /// What runs the nodes [default: process; docker if only the node image can give them Kubernetes]
    #[arg(long, value_enum)]
    provider: Option<ProviderName>,
    /// Number of control-plane nodes: 1, 3, 5 or 7 [default: 3, or as in the backup]
    #[arg(long, value_name = "N", value_parser = parse::founders, allow_negative_numbers = true)]
    control_planes: Option<u8>,
    /// Number of workers [default: 1, or as in the backup]
    #[arg(long, value_name = "N", value_parser = workers, allow_negative_numbers = true)]
    workers: Option<u8>,
    /// Name the machines node-1 and so on, and let the cluster choose their roles
    #[arg(long)]
    identical: bool,
    /// Name of the cluster and of its context [default: demo, or that of the backup]
    #[arg(long, value_name = "NAME", value_parser = parse::cluster_name)]
    name: Option<NodeName>,
    /// Directory for all files of the nodes [default: muster/clusters/NAME in the user's state
    /// directory]
    #[arg(long, value_name = "DIR", value_parser = parse::path)]
    dir: Option<PathBuf>,
    /// etcd program to run [default: the one on the PATH]
    #[arg(long, value_name = "PROGRAM", value_parser = parse::path)]
    etcd: Option<PathBuf>,
    /// Run Kubernetes from the programs in this directory, each node in its own namespaces; needs root [default: the
    /// package's components, or those of `components fetch` on the PATH]
    #[arg(long, value_name = "DIR", value_parser = parse::path)]
    kubernetes: Option<PathBuf>,
    /// For Docker, the node image by its name or as a file to load [default: muster.internal/node:VERSION]; for QEMU,
    /// the raw image of Muster OS
    #[arg(long, value_name = "REF|FILE", value_parser = clap::builder::NonEmptyStringValueParser::new())]
    image: Option<String>,
    /// Give the containers no route out of their network, and no outside DNS
    #[arg(long)]
    isolated: bool,
    /// Run only Muster and etcd
    #[arg(long, conflicts_with = "kubernetes")]
    no_kubernetes: bool,
    /// Memory of each virtual machine [default: 2048, or 1024 without Kubernetes]
    #[arg(long, value_name = "MIB", value_parser = memory, allow_negative_numbers = true)]
    memory: Option<u32>,
    /// Give the virtual machines Secure Boot and a TPM, and encrypt their disks; needs a signed image and swtpm
    #[arg(long)]
    secure: bool,
    #[command(flatten)]
    settings: FirstSettingsOptions,
    #[command(flatten)]
    backup: FromBackupOptions,
    /// The addresses of the lost cluster, which its kubeconfigs and contexts name.
    #[arg(skip)]
    former_block: Option<AddressBlock>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum ProviderName {
    /// Processes of this machine
    Process,
    /// Containers with Kubernetes
    Docker,
    /// Virtual machines with Muster OS; needs root
    Qemu,
}

/// What the disks and the firmware of virtual machines are copied from.
struct VmSources {
    image: PathBuf,
    firmware: Firmware,
}

fn memory(text: &str) -> Result<u32, String> {
    parse::number(text, 512..=1 << 20, 2048)
}

fn workers(text: &str) -> Result<u8, String> {
    let number = parse::number(text, 0..=MAX_WORKERS.into(), 1)?;
    u8::try_from(number).map_err(|error| error.to_string())
}

impl Create {
    pub(crate) async fn run(
        mut self,
        store: &ContextStore,
        timeout: Option<Duration>,
        out: &mut Printer<'_>,
    ) -> Result<(), CommandFailure> {
        self.check_options()?;
        let lost = self.backup.open(out).await?;
        if let Some(lost) = &lost {
            self.take_defaults(lost, store);
        } else {
            self.look_for_kubernetes();
        }
        let directory = self.unused_directory(store)?;
        let is_qemu = self.provider() == ProviderName::Qemu;
        let sources = is_qemu.then(|| self.find_vm_sources(&directory)).transpose()?;
        let (mut cluster, node_file, rebuild) = self.write(store, directory, lost.as_ref())?;
        let name = cluster.record.name.clone();
        if let Some(Err(error)) = sources.map(|sources| sources.write_vms(&cluster, &node_file)) {
            remove_cluster(&cluster, store).await?;
            store.remove(&name)?;
            return Err(error);
        }
        let (timeout, mut started) = (healthy_timeout(timeout, &cluster.record), Vec::new());
        if let Err(why) = run_until_healthy(&mut cluster, (store, timeout), &mut started).await {
            // The directory stays for its logs. A machine that has not booted would ignore its power button.
            if is_qemu || !cluster.record.has_kubernetes() {
                cluster.discard().await.map_err(LocalError::from)?;
                return Err(LocalError::not_healthy(&cluster, why).into());
            }
            if let Err(error) = remove_cluster(&cluster, store).await {
                return Err(LocalError::NotRemoved { name, why, reason: chain(&error) }.into());
            }
            store.remove(&name)?;
            return Err(LocalError::NotCreated(why).into());
        }
        if self.identical {
            record_roles(&mut cluster, store).await?;
        }
        // Only now: the next command must not use the context of a cluster that failed to start.
        let previous = match store.set_current(&name) {
            Ok(previous) => previous,
            Err(source) => return Err(LocalError::NotChosen { name, source }.into()),
        };
        report_context_switch(&name, previous.as_deref());
        let LocalCluster { directory, record, .. } = cluster;
        let has_kubernetes = record.has_kubernetes();
        let ClusterRecord { block, nodes, kubeconfig, .. } = record;
        // Kubernetes has no authority before the restore.
        let kubeconfig = kubeconfig.map(|added| added.file).filter(|_| rebuild.is_none());
        if let Some(file) = &kubeconfig {
            let context = store.open(Some(&name))?;
            let mut api = ApiClient::new(context, Vec::new(), Vec::new(), CALL_TIMEOUT);
            if let Err(error) = kubeconfig::add_local(&mut api, file).await {
                return Err(LocalError::NoKubeconfig { name, reason: chain(&error) }.into());
            }
        }
        let created =
            Created { name, directory, block, nodes, kubeconfig, rebuild, has_kubernetes };
        Ok(out.show(&created)?)
    }

    fn name(&self) -> &str {
        self.name.as_ref().map_or(DEFAULT_NAME, NodeName::as_str)
    }

    /// Returns the numbers of control-plane nodes and of workers.
    fn size(&self) -> (u8, u8) {
        (self.control_planes.unwrap_or(DEFAULT_FOUNDERS), self.workers.unwrap_or(1))
    }

    /// Makes the cluster like the lost one, as far as no option decides.
    fn take_defaults(&mut self, lost: &LostCluster, store: &ContextStore) {
        self.control_planes.get_or_insert_with(|| lost.founders());
        let workers = u8::try_from(lost.workers()).unwrap_or(MAX_WORKERS);
        self.workers.get_or_insert(workers.min(MAX_WORKERS));
        self.former_block = lost.local_block();
        self.no_kubernetes |= !lost.has_kubernetes() && self.kubernetes.is_none();
        self.look_for_kubernetes();
        let (provider, was_local) = (self.provider(), self.former_block.is_some());
        self.identical |=
            was_local && provider == ProviderName::Process && lost.has_only_names(&["node-"]);
        self.secure |= was_local && provider == ProviderName::Qemu && lost.is_encrypted();
        if lost.is_encrypted() && !self.secure {
            print_notice(
                "the lost cluster had encrypted disks, and this one has none: that needs --provider qemu --secure",
            );
        }
        // The cluster gets that name too: it names the entries in a kubeconfig, and those of the lost one must stay.
        let wanted = self.name.take().unwrap_or_else(|| lost.name.clone());
        let is_in_kubeconfig = |name: &str| {
            matches!(kubeconfig::plan_local(name), Err(KubeconfigError::NameInUse { .. }))
        };
        let name = free_name(wanted.as_str(), |name| {
            store.unused_directory(name).is_err()
                || self.dir.is_none() && default_directory(name).is_ok_and(|it| has_entries(&it))
                || provider == ProviderName::Docker && is_in_kubeconfig(name)
        });
        if name != wanted.as_str() {
            print_notice(&format!(
                "the name {wanted} is taken, so the new cluster is called {name}"
            ));
        }
        self.name = Some(name.parse().expect("a name with a number is a name"));
    }

    fn provider(&self) -> ProviderName {
        self.provider.unwrap_or(ProviderName::Process)
    }

    /// Unless the options decide it, chooses a way to run Kubernetes that this machine has.
    fn look_for_kubernetes(&mut self) {
        let is_decided = self.no_kubernetes || self.kubernetes.is_some() || self.etcd.is_some();
        if is_decided || self.provider() != ProviderName::Process {
            return;
        }
        self.kubernetes = find_kubernetes().filter(|_| geteuid().is_root());
        if let Some(directory) = &self.kubernetes {
            print_notice(&format!("using Kubernetes from {}", directory.display()));
        } else if self.provider.is_none() && !self.identical && DockerEngine::has_node_image() {
            print_notice("using Docker, which has the node image");
            self.provider = Some(ProviderName::Docker);
        } else {
            print_notice(
                "the cluster gets no Kubernetes: that needs root and the components, or Docker and the node image",
            );
        }
    }

    /// Fails for an option of another provider.
    fn check_options(&self) -> Result<(), LocalError> {
        let is = |provider| self.provider() == provider;
        let process = ("process", is(ProviderName::Process));
        let qemu = ("qemu", is(ProviderName::Qemu));
        let options = [
            ("--etcd", self.etcd.is_some(), process),
            ("--kubernetes", self.kubernetes.is_some(), process),
            ("--identical", self.identical, process),
            ("--image", self.image.is_some(), ("docker or qemu", !is(ProviderName::Process))),
            ("--isolated", self.isolated, ("docker", is(ProviderName::Docker))),
            ("--no-kubernetes", self.no_kubernetes, ("process or qemu", !is(ProviderName::Docker))),
            ("--memory", self.memory.is_some(), qemu),
            ("--secure", self.secure, qemu),
        ];
        let wrong = options.into_iter().find(|(_, is_given, (_, applies))| *is_given && !applies);
        wrong.map_or(Ok(()), |(option, _, (provider, _))| {
            Err(LocalError::OtherProvider { option, provider })
        })
    }

    /// Returns the directory for the cluster. Fails if it or the name is in use.
    fn unused_directory(&self, store: &ContextStore) -> Result<PathBuf, LocalError> {
        let name = self.name();
        let directory = match self.dir.clone() {
            Some(dir) => absolute(dir)?,
            None => default_directory(name)?,
        };
        if let Ok(existing) = find::directory(store, name)
            && ClusterRecord::read(&existing).is_ok()
        {
            let (running, stopped) = LocalCluster::open(existing)?.running()?;
            return Err(LocalError::Exists { name: name.to_owned(), running, stopped });
        }
        if has_entries(&directory) {
            return Err(LocalError::DirectoryNotEmpty(directory));
        }
        Ok(directory)
    }

    /// Finds the image and the firmware. Fails with all that the host lacks.
    fn find_vm_sources(&self, directory: &Path) -> Result<VmSources, LocalError> {
        let firmware = QemuRecord::check_new(directory, self.secure)?;
        // The error of `find_image` names an option of another command.
        let image = self.image.as_ref().map(PathBuf::from).or_else(|| find_image("raw").ok());
        let image = image.unwrap_or_else(|| PathBuf::from("muster-os-amd64.raw"));
        if !image.is_file() {
            return Err(LocalError::NoImage(image));
        }
        if !has_kvm() {
            print_notice(
                "KVM cannot be used, so QEMU emulates the machines; each boot takes minutes",
            );
        }
        Ok(VmSources { image, firmware })
    }

    /// Writes the configuration, the record and the context. Starts no node. Also returns `node.yaml`.
    fn write(
        &self,
        store: &ContextStore,
        directory: PathBuf,
        lost: Option<&LostCluster>,
    ) -> Result<(LocalCluster, Zeroizing<String>, Option<RebuildView>), LocalError> {
        let context = store.unused_directory(self.name())?;
        let (mut record, mut plan) = match self.provider() {
            ProviderName::Process => self.plan_processes(store, &directory)?,
            ProviderName::Docker => self.plan_containers(store)?,
            ProviderName::Qemu => self.plan_vms(store, &directory)?,
        };
        for (number, node) in (1..).zip(&mut record.nodes).filter(|_| self.identical) {
            node.name =
                format!("node-{number}").parse().expect("a prefix and a number are a node name");
        }
        plan.settings = self.settings.read(record.has_kubernetes()).map_err(InitError::from)?;
        let rebuild = lost.map(|lost| {
            let mut view = lost.bequeath(&mut plan, Heirs::OtherKind);
            view.notes.extend(plan.trust_releases_of(lost));
            view
        });
        let (endpoints, node_directories) = match record.provider() {
            Provider::Process | Provider::Qemu(_) => {
                (plan.template.static_peers.clone(), record.nodes.as_slice())
            }
            Provider::Docker(_) => {
                (record.published().into_iter().map(|(endpoint, _)| endpoint).collect(), &[][..])
            }
        };
        let mut node_file = plan.document().map_err(InitError::Config)?;
        let key =
            self.secure.then(|| (directory.join(RECOVERY_KEY), add_encryption(&mut node_file)));
        let mut all = vec![
            (directory.join("node.yaml"), node_file.clone()),
            (ClusterRecord::path(&directory), record.compose(&directory)?.into()),
        ];
        all.extend(key);
        all.extend(plan.key_files(&directory));
        let local = Some(directory.clone());
        all.extend(plan.context((&context, &directory), &endpoints, local, None)?);

        store.pin_current()?;
        files::create_private_directory(&directory)?;
        files::create_private_directory(&context)?;
        for node in node_directories {
            files::create_private_directory(&node.directory(&directory))?;
        }
        let borrowed: Vec<_> =
            all.iter().map(|(path, text)| (path.clone(), text.as_bytes())).collect();
        files::create_all(&borrowed)?;
        plan.settings.write(&context.join(FIRST_SETTINGS))?;
        Ok((LocalCluster::new(directory, record), node_file, rebuild))
    }

    fn plan_processes(
        &self,
        store: &ContextStore,
        directory: &Path,
    ) -> Result<(ClusterRecord, NewCluster), LocalError> {
        let (control_planes, workers) = self.size();
        let programs = NodePrograms::find()?;
        let etcd = self.etcd.clone().map(absolute).transpose()?;
        let machines = self.kubernetes.clone().map(absolute).transpose()?;
        let machines =
            machines.map(|programs| LocalMachinesRecord { programs, bridge: Bridge::default() });
        let block = if let Some(machines) = &machines {
            let needed = [Some(programs.musterd()), etcd.as_deref()];
            machines.check_host(directory, &needed.into_iter().flatten().collect::<Vec<_>>())?;
            find_bridge_block(store, self.former_block)?
        } else if let Some(block) = self.former_block
            && block.is_free_loopback(control_planes, workers)
            && find::records(store)?.iter().all(|stopped| stopped.block != block.to_string())
        {
            block
        } else {
            AddressBlock::find_loopback(control_planes, workers, rand::random)?
        };
        let nodes = plan_nodes(block, control_planes, workers);
        let record = ClusterRecord::new(self.name(), block, nodes, machines);
        let binaries = record.kubernetes.as_ref().map(|_| PROGRAMS_DIR);
        let mut plan = plan_cluster(&record, control_planes, binaries);
        plan.template.etcd_binary = etcd;
        if let Some(machines) = &record.kubernetes {
            let document = plan.document().map_err(InitError::Config)?;
            machines.check_node(&programs, &document, block.control_plane(1))?;
        }
        Ok((record, plan))
    }

    fn plan_containers(
        &self,
        store: &ContextStore,
    ) -> Result<(ClusterRecord, NewCluster), LocalError> {
        let cluster = self.name();
        let engine = DockerEngine::find()?;
        let kubeconfig = kubeconfig::plan_local(cluster)?;
        let taken = find::records(store)?.into_iter().map(|record| record.block);
        // The routes need `ip`, which a user of Docker need not have.
        let (routes, taken) = (routes().unwrap_or_default(), taken.chain(docker_subnets()?));
        let block = find_block(routes, taken, self.former_block)?;
        let (control_planes, workers) = self.size();
        let nodes = plan_nodes(block, control_planes, workers);
        let options = DockerOptions {
            cluster,
            image: self.image.as_deref(),
            isolated: self.isolated,
            nodes: nodes.iter().map(|node| (&node.name, node.role == Role::ControlPlane)).collect(),
        };
        let docker = DockerRecord::plan(&engine, &options)?;
        let record = ClusterRecord::new(cluster, block, nodes, None).in_docker(docker, kubeconfig);
        let plan = plan_cluster(&record, control_planes, Some(BUNDLED));
        Ok((record, plan))
    }

    fn plan_vms(
        &self,
        store: &ContextStore,
        directory: &Path,
    ) -> Result<(ClusterRecord, NewCluster), LocalError> {
        let block = find_bridge_block(store, self.former_block)?;
        let (control_planes, workers) = self.size();
        let nodes = plan_nodes(block, control_planes, workers);
        let qemu = QemuRecord::new(!self.no_kubernetes, self.memory);
        let record = ClusterRecord::new(self.name(), block, nodes, None).in_qemu(qemu);
        let plan = plan_vm_cluster(&record, control_planes, directory);
        Ok((record, plan))
    }
}

impl VmSources {
    /// Gives each node its disk and its firmware.
    fn write_vms(&self, cluster: &LocalCluster, node_file: &str) -> Result<(), CommandFailure> {
        for vm in cluster.record.nodes.iter().map(|node| node.vm(&cluster.directory)) {
            files::create_private_directory(&vm.directory)?;
            write_disk(&self.image, &vm.disk(), node_file)?;
            vm.complete(&self.firmware)?;
        }
        Ok(())
    }
}

/// Records the roles that the cluster has chosen.
async fn record_roles(
    cluster: &mut LocalCluster,
    store: &ContextStore,
) -> Result<(), CommandFailure> {
    let context = store.open(Some(&cluster.record.name))?;
    let members =
        ApiClient::new(context, Vec::new(), Vec::new(), CALL_TIMEOUT).list_members().await?.members;
    for node in &mut cluster.record.nodes {
        let member = members.iter().find(|member| member.name == node.name.as_str());
        node.role = member.and_then(|member| NodeRole::role_of(member.role)).unwrap_or(node.role);
    }
    Ok(cluster.record.write(&cluster.directory).map_err(LocalError::from)?)
}

fn find_bridge_block(
    store: &ContextStore,
    preferred: Option<AddressBlock>,
) -> Result<AddressBlock, LocalError> {
    // A cluster that is stopped has no route.
    let taken = find::records(store)?.into_iter().map(|record| record.block);
    Ok(find_block(routes()?, taken, preferred)?)
}

fn plan_vm_cluster(record: &ClusterRecord, control_planes: u8, directory: &Path) -> NewCluster {
    let kubernetes = record.has_kubernetes();
    let mut plan = plan_cluster(record, control_planes, kubernetes.then_some(BUNDLED));
    plan.patches = record.nodes.iter().map(|node| node.vm(directory).patch(kubernetes)).collect();
    plan
}

fn has_entries(directory: &Path) -> bool {
    directory.read_dir().is_ok_and(|mut entries| entries.next().is_some())
}

fn absolute(path: PathBuf) -> Result<PathBuf, FileError> {
    std::path::absolute(&path).map_err(|e| FileError::Read(path, e))
}

/// `binaries`: the directory of Kubernetes on a node.
fn plan_cluster(record: &ClusterRecord, control_planes: u8, binaries: Option<&str>) -> NewCluster {
    let mut plan = NewCluster::new(&record.name, control_planes, "admin");
    plan.template.mdns = false;
    plan.template.static_peers = record
        .nodes
        .iter()
        .filter(|node| node.role == Role::ControlPlane)
        .map(|node| format!("{}:{DEFAULT_PORT}", node.address))
        .collect();
    plan.set_kubernetes(binaries.map(PathBuf::from));
    plan
}

fn plan_nodes(block: AddressBlock, control_planes: u8, workers: u8) -> Vec<LocalClusterNode> {
    let member = |name: String, role, address| LocalClusterNode {
        name: name.parse().expect("a prefix and a number are a node name"),
        role,
        address,
        process: None,
    };
    let control = (1..=control_planes)
        .map(|n| member(format!("cp-{n}"), Role::ControlPlane, block.control_plane(n)));
    let workers =
        (1..=workers).map(|n| member(format!("worker-{n}"), Role::Worker, block.worker(n)));
    control.chain(workers).collect()
}

#[derive(Debug, Serialize)]
struct Created {
    name: String,
    directory: PathBuf,
    block: String,
    nodes: Vec<LocalClusterNode>,
    /// The file to which the cluster was added.
    #[serde(skip_serializing_if = "Option::is_none")]
    kubeconfig: Option<PathBuf>,
    #[serde(skip_serializing_if = "Option::is_none")]
    rebuild: Option<RebuildView>,
    #[serde(skip)]
    has_kubernetes: bool,
}

impl Render for Created {
    fn prose(&self) -> String {
        let Self { name, directory, block, nodes, kubeconfig, rebuild, has_kubernetes } = self;
        let nodes = counted(nodes.len(), "node");
        if let Some(rebuild) = rebuild {
            return format!(
                "The cluster {name} is founded: {nodes} on {block}. Its context is the current one.\n{}\n\n\
                 Next: musterctl restore",
                rebuild.lines()
            );
        }
        if let Some(file) = kubeconfig {
            return format!(
                "The cluster {name} is healthy: {nodes} on {block}.\nIts context is the current one, \
                 also in {}.\n\nTry:\n  kubectl get nodes\n  musterctl members\n  musterctl cluster \
                 destroy {name}",
                file.display()
            );
        }
        let next = if *has_kubernetes { "kubeconfig\n  kubectl get nodes" } else { "etcd status" };
        format!(
            "The cluster {name} is healthy: {nodes} on {block}, everything in {}.\nIts context is \
             the current one.\n\nTry:\n  musterctl members\n  musterctl {next}\n  musterctl \
             cluster destroy {name}",
            directory.display(),
        )
    }
}

#[cfg(test)]
mod tests {
    use muster_config::ConfigDocument;

    use super::*;

    #[test]
    fn each_virtual_machine_finds_its_name_role_and_address_by_its_mac_address() {
        let block = find_block(Vec::new(), std::iter::empty(), None).unwrap();
        for kubernetes in [false, true] {
            let record = ClusterRecord::new("demo", block, plan_nodes(block, 7, 100), None);
            let record = record.in_qemu(QemuRecord::new(kubernetes, None));
            let text = plan_vm_cluster(&record, 7, Path::new("/c")).document().unwrap();
            let document = ConfigDocument::parse(&text, &|_| Ok(())).unwrap();
            for node in &record.nodes {
                let mac = node.vm(Path::new("/c")).mac();
                let own = document.clone().on_machine(std::slice::from_ref(&mac));
                assert_eq!(own.hostname().as_ref(), Some(&node.name));
                let config = own.effective(&node.name).unwrap();
                assert_eq!((config.role, config.kubernetes.is_some()), (node.role, kubernetes));
                let interfaces = &config.host.values()["machine.network.interfaces"];
                assert!(interfaces.contains(&format!("[{}/24]", node.address)), "{interfaces}");
                assert!(interfaces.contains(&mac), "{interfaces}");
                assert_eq!(interfaces.contains("0.0.0.0/0"), kubernetes, "{interfaces}");
            }
        }
    }
}
