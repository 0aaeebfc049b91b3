//! Fields of `machine`: settings of one node. Patches can change most of them.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;

use super::super::field::Patchability::{Always, ByMachine, ByName};
use super::super::field::RestartTarget::{Etcd, Musterd};
use super::super::field::{ChangeImpact, Field, FieldDefinition};
use super::super::limits::{
    MAX_ADDRESSES, MAX_DNS_SERVERS, MAX_HOST_ITEMS, MAX_STATIC_PEERS, MAX_SUBNETS,
};
use super::super::os::kinds;
use super::super::value::HostPort;
use super::super::{DEFAULT_STATE_DIR, SecretText, kind};
use super::table;
use muster_types::{NodeName, Role, Subnet};

table! {
    ROLE: Option<Role> = Field::required("machine.type", &kind::MACHINE_TYPE)
        .patchable(ByName("a patch for a role cannot change the role: select by name"))
        .disturbs(ChangeImpact::BirthOnly)
        .doc("Role of the node: `auto`, `control-plane` or `worker`.")
        .note("With `auto`, the founders become the control plane, and all other machines workers. `musterctl node \
               promote` and `demote` change the role of a member.");

    TOKEN: SecretText = Field::required("machine.token", &kind::SECRET)
        .if_missing("is missing; make one with `musterctl token create`")
        .patchable(Always)
        .disturbs(ChangeImpact::Restart(Musterd))
        .birth_field()
        .doc("Shared bootstrap secret, `id.secret`. Never sent, never logged.")
        .note("`musterctl init` or `musterctl token create` makes one. A node proves it to others. A \
               member starts without it.");

    HOSTNAME: Option<NodeName> =
        Field::optional("machine.network.hostname", &kind::NODE_NAME, "any")
        .patchable(ByMachine("only a patch that selects by `mac` or `uuid` alone can name a node"))
        .disturbs(ChangeImpact::BirthOnly)
        .doc("Name that the node must have, in a file for one node.")
        .note("Without it the node is named by `--name`, or else by the system's host name. Muster OS takes that from \
               DHCP, or derives it from the hardware.");

    ADDRESSES: Vec<IpAddr> =
        Field::list("machine.network.addresses", &kind::ADDRESS, MAX_ADDRESSES, "detected")
        .patchable(Always)
        .disturbs(ChangeImpact::Restart(Musterd))
        .doc("Addresses at which other nodes reach this one.")
        .note("An address that the machine does not have is one that a router translates: the node \
               announces it and listens on its own.");

    SUBNETS: Vec<Subnet> =
        Field::list("machine.network.subnets", &kind::SUBNET, MAX_SUBNETS, "all")
        .patchable(Always)
        .disturbs(ChangeImpact::Restart(Musterd))
        .doc("Restricts the machine's addresses that other nodes use.")
        .example("[10.0.0.0/24]");

    PORT: u16 = Field::with_default("machine.network.port", &kind::PORT, "50000")
        .patchable(Always)
        .disturbs(ChangeImpact::Restart(Musterd))
        .doc("UDP (QUIC) and TCP (operator API) port.")
        .note("etcd uses 2379 and 2380 on every control-plane node.")
        .example("50000");

    MDNS: bool = Field::with_default("machine.discovery.mdns", &kind::BOOLEAN, "true")
        .patchable(Always)
        .disturbs(ChangeImpact::Restart(Musterd))
        .doc("Finds nodes on the local network by multicast DNS.");

    DNS_DOMAIN: Option<String> =
        Field::required_in_section("machine.discovery.dns.domain", &kind::DOMAIN)
        .patchable(Always)
        .disturbs(ChangeImpact::Restart(Musterd))
        .doc("Queried for SRV `_muster._udp.DOMAIN`, A and AAAA.")
        .example("nodes.example.com");

    DNS_SERVERS: Vec<SocketAddr> = Field::list(
            "machine.discovery.dns.servers", &kind::DNS_SERVER, MAX_DNS_SERVERS, "the system's")
        .patchable(Always)
        .disturbs(ChangeImpact::Restart(Musterd))
        .doc("DNS servers to query.");

    STATIC_PEERS: Vec<HostPort> =
        Field::list("machine.discovery.static", &kind::PEER, MAX_STATIC_PEERS, "")
        .patchable(Always)
        .disturbs(ChangeImpact::Restart(Musterd))
        .doc("Nodes at fixed addresses.")
        .note(
            "The default port is the node's own. An IPv6 address with a port is in brackets. Host \
             names are resolved as by other programs of the machine (`/etc/hosts`, DNS), or by \
             `machine.discovery.dns.servers` if there are some.",
        )
        .example("[10.0.0.11, 10.0.0.12]");

    ETCD_BINARY: Option<PathBuf> =
        Field::optional("machine.etcd.binary", &kind::PATH, "`etcd` on PATH")
        .patchable(Always)
        .disturbs(ChangeImpact::Restart(Etcd))
        .doc("etcd 3.4 or newer, for control-plane nodes.")
        .note("Without it, an etcd in `machine.kubernetes.binaries` comes before that on PATH, and the bundled one after it.")
        .example("/usr/bin/etcd");

    AUDIT_FILE: Option<PathBuf> =
        Field::optional("machine.audit.file", &kind::PATH, "none")
        .patchable(Always)
        .disturbs(ChangeImpact::Restart(Musterd))
        .doc("File to which the node appends the audit log as lines of JSON; a worker, the entries about itself.")
        .note("The cluster itself keeps a bounded number of entries. Its directory is created. The file has \
               mode 0600; at 16 MiB it is rotated, and five older ones are kept (`.1` to `.5`).")
        .example("/var/log/muster/audit.jsonl");

    FLEET_LOCK_PORT: Option<u16> =
        Field::optional("machine.fleetLock.port", &kind::PORT, "none")
        .patchable(Always)
        .disturbs(ChangeImpact::Restart(Musterd))
        .doc("Port on 127.0.0.1 at which an updater of the machine asks if it may restart it (FleetLock).")
        .example("3333");

    RECOVERY_KEYS: Vec<String> =
        Field::list("machine.systemDiskEncryption.recoveryKeys", &kinds::AGE_RECIPIENT, MAX_HOST_ITEMS, "no encryption")
        .reject_empty("needs a public key; `musterctl os recovery-key FILE` makes one")
        .patchable(ByMachine("a disk is encrypted before its node has a name; select by `mac` or `uuid` alone"))
        .disturbs(ChangeImpact::Nothing)
        .doc("Encrypts the configuration and the state on Muster OS. Each of these age keys can unlock them if the TPM refuses.")
        .note("It needs a TPM 2.0 and a signed image, and must be in a machine's first configuration. Another system refuses it. \
               The keys are all post-quantum, at most three, or all X25519.");

    STATE_DIR: PathBuf =
        Field::with_default("machine.stateDir", &kind::PATH, DEFAULT_STATE_DIR)
        .patchable(Always)
        .disturbs(ChangeImpact::Restart(Musterd))
        .doc("Directory for everything that must survive a restart.")
        .note("`--state-dir` overrides it. Move the directory before you change the field.");
}
