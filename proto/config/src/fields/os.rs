//! Fields of the machine itself, which Muster OS applies. Both documents have them: the cluster's configuration is
//! laid over `node.yaml`.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;

use super::super::field::Patchability::Always;
use super::super::field::{ChangeImpact, Field, FieldDefinition, MappingList};
use super::super::kind;
use super::super::limits::{MAX_DNS_SERVERS, MAX_HOST_ITEMS, MAX_INTERFACES};
use super::super::os::kinds;
use super::table;
use muster_types::{FeatureLevel, Subnet};

const fn field<V>(field: Field<V>, impact: ChangeImpact, doc: &'static str) -> Field<V> {
    field.level(FeatureLevel(5)).patchable(Always).disturbs(impact).doc(doc)
}

const fn live<V>(of: Field<V>, doc: &'static str) -> Field<V> {
    field(of, ChangeImpact::Live, doc)
}

const fn at_boot<V>(of: Field<V>, doc: &'static str) -> Field<V> {
    field(of, ChangeImpact::Reboot, doc)
}

const fn at_install<V>(of: Field<V>, doc: &'static str) -> Field<V> {
    field(of, ChangeImpact::Nothing, doc)
}

table! {
    INSTALL_DISK: Option<PathBuf> = at_install(
        Field::optional("machine.install.disk", &kind::DISK, "none"),
        "Disk on which Muster OS installs itself. An installed node only checks that it exists.")
        .level(FeatureLevel(3))
        .example("/dev/sda");

    DISK_SIZE: Option<String> = at_install(
        Field::optional("machine.install.diskSelector.size", &kinds::SIZE_CONDITION, "any"),
        "Selects the disk by its size, such as `>= 100GB`.")
        .note("All parts of the selector must hold, for exactly one disk. Without an operator, sizes may differ by 1 %.");

    DISK_MODEL: Option<String> = at_install(
        Field::optional("machine.install.diskSelector.model", &kinds::GLOB, "any"),
        "Selects the disk by its model; `*` stands for any characters.");

    DISK_SERIAL: Option<String> = at_install(
        Field::optional("machine.install.diskSelector.serial", &kinds::GLOB, "any"),
        "Selects the disk by its serial number.");

    DISK_WWID: Option<String> = at_install(
        Field::optional("machine.install.diskSelector.wwid", &kinds::GLOB, "any"),
        "Selects the disk by its WWID.");

    INSTALL_IMAGE: Option<String> = at_install(
        Field::optional("machine.install.image", &kinds::WORD, "the medium's"),
        "Release to install, as a file, a URL or a reference in a registry.")
        .note("`musterctl apply-config` fetches it and sends it to the machine, which waits for that. The \
               version of the medium is accepted too.");

    INSTALL_WIPE: bool = at_install(
        Field::with_default("machine.install.wipe", &kind::BOOLEAN, "false"),
        "Allows the installation to overwrite a disk with data.");

    KERNEL_ARGS: Vec<String> = at_boot(
        Field::list("machine.install.extraKernelArgs", &kinds::KERNEL_ARG, MAX_HOST_ITEMS, ""),
        "Further arguments of the kernel.");

    INTERFACES: MappingList = live(
        Field::items("machine.network.interfaces", MAX_INTERFACES).identified_by(&["interface", "deviceSelector", "vip"]),
        "Network interfaces. Those not listed use DHCP.")
        .level(FeatureLevel(3))
        .note("Another system than Muster OS only checks that they exist.")
        .example("[{interface: eth0}]");

    INTERFACE_NAME: Option<String> = live(
        Field::optional("machine.network.interfaces[].interface", &kind::LINK, "by `deviceSelector`"),
        "Name of the interface, or of the bond or bridge to create.")
        .level(FeatureLevel(3));

    SELECTOR_MAC: Option<String> = live(
        Field::optional("machine.network.interfaces[].deviceSelector.hardwareAddr", &kinds::GLOB, "any"),
        "Selects the interface by its permanent MAC address; `*` stands for any characters.");

    SELECTOR_DRIVER: Option<String> = live(
        Field::optional("machine.network.interfaces[].deviceSelector.driver", &kinds::GLOB, "any"),
        "Selects the interface by its driver.");

    SELECTOR_PHYSICAL: Option<bool> = live(
        Field::optional("machine.network.interfaces[].deviceSelector.physical", &kind::ONLY_TRUE, "any"),
        "Selects the machine's only interface. Muster selects no virtual one.")
        .level(FeatureLevel(6));

    SELECTOR_BUS: Option<String> = live(
        Field::optional("machine.network.interfaces[].deviceSelector.busPath", &kinds::GLOB, "any"),
        "Selects the interface by its address on the bus, such as `0000:00:03.0`.");

    DHCP: Option<bool> = live(
        Field::optional("machine.network.interfaces[].dhcp", &kind::BOOLEAN, "without addresses and VLANs"),
        "Gets an IPv4 address by DHCP.");

    ADDRESSES: Vec<String> = live(
        Field::list("machine.network.interfaces[].addresses", &kinds::CIDR, MAX_HOST_ITEMS, ""),
        "Static addresses, such as `10.0.0.11/24`.");

    MTU: Option<u32> = live(
        Field::optional("machine.network.interfaces[].mtu", &kinds::MTU, "the kernel's"), "MTU.");

    ROUTES: MappingList = live(
        Field::items("machine.network.interfaces[].routes", MAX_HOST_ITEMS), "Static routes.");

    ROUTE_NETWORK: Option<Subnet> = live(
        Field::optional("machine.network.interfaces[].routes[].network", &kind::SUBNET, "the default route"),
        "Destination.");

    ROUTE_GATEWAY: Option<IpAddr> = live(
        Field::optional("machine.network.interfaces[].routes[].gateway", &kind::ADDRESS, "on the link"),
        "Next hop.");

    ROUTE_METRIC: Option<u32> = live(
        Field::optional("machine.network.interfaces[].routes[].metric", &kinds::NUMBER, "the kernel's"),
        "Metric.");

    VLANS: MappingList = live(
        Field::items("machine.network.interfaces[].vlans", MAX_HOST_ITEMS).identified_by(&["vlanId"]), "VLANs on the interface.");

    VLAN_ID: u32 = live(
        Field::required("machine.network.interfaces[].vlans[].vlanId", &kinds::VLAN_ID), "VLAN id.");

    VLAN_DHCP: Option<bool> = live(
        Field::optional("machine.network.interfaces[].vlans[].dhcp", &kind::BOOLEAN, "without addresses"),
        "Gets an IPv4 address by DHCP.");

    VLAN_ADDRESSES: Vec<String> = live(
        Field::list("machine.network.interfaces[].vlans[].addresses", &kinds::CIDR, MAX_HOST_ITEMS, ""),
        "Static addresses.");

    VLAN_MTU: Option<u32> = live(
        Field::optional("machine.network.interfaces[].vlans[].mtu", &kinds::MTU, "the interface's"), "MTU.");

    VLAN_ROUTES: MappingList = live(
        Field::items("machine.network.interfaces[].vlans[].routes", MAX_HOST_ITEMS), "Static routes.");

    VLAN_ROUTE_NETWORK: Option<Subnet> = live(
        Field::optional("machine.network.interfaces[].vlans[].routes[].network", &kind::SUBNET, "the default route"),
        "Destination.");

    VLAN_ROUTE_GATEWAY: Option<IpAddr> = live(
        Field::optional("machine.network.interfaces[].vlans[].routes[].gateway", &kind::ADDRESS, "on the link"),
        "Next hop.");

    VLAN_ROUTE_METRIC: Option<u32> = live(
        Field::optional("machine.network.interfaces[].vlans[].routes[].metric", &kinds::NUMBER, "the kernel's"),
        "Metric.");

    BOND_INTERFACES: Vec<String> = live(
        Field::list("machine.network.interfaces[].bond.interfaces", &kind::LINK, MAX_INTERFACES, "no bond"),
        "Members of a bond. It has the MAC address of the first.")
        .set();

    BOND_MODE: String = live(
        Field::with_default("machine.network.interfaces[].bond.mode", &kinds::BOND_MODE, "active-backup"),
        "Mode of the bond.");

    BOND_LACP_RATE: Option<String> = live(
        Field::optional("machine.network.interfaces[].bond.lacpRate", &kinds::LACP_RATE, "`slow`"),
        "Rate of LACP packets.");

    BOND_HASH_POLICY: Option<String> = live(
        Field::optional("machine.network.interfaces[].bond.xmitHashPolicy", &kinds::HASH_POLICY, "`layer2`"),
        "Choice of the member for a packet.");

    BOND_MIIMON: u32 = live(
        Field::with_default("machine.network.interfaces[].bond.miimon", &kinds::NUMBER, "100"),
        "Milliseconds between two checks of the members' carriers.");

    BOND_UP_DELAY: Option<u32> = live(
        Field::optional("machine.network.interfaces[].bond.updelay", &kinds::NUMBER, "0"),
        "Milliseconds before a member with a carrier is used.");

    BOND_DOWN_DELAY: Option<u32> = live(
        Field::optional("machine.network.interfaces[].bond.downdelay", &kinds::NUMBER, "0"),
        "Milliseconds before a member without a carrier is given up.");

    BRIDGE_INTERFACES: Vec<String> = live(
        Field::list("machine.network.interfaces[].bridge.interfaces", &kind::LINK, MAX_INTERFACES, "no bridge"),
        "Ports of a bridge. It has the MAC address of the first.")
        .set();

    BRIDGE_STP: bool = live(
        Field::with_default("machine.network.interfaces[].bridge.stp.enabled", &kind::BOOLEAN, "false"),
        "Runs the spanning tree protocol.");

    NAMESERVERS: Vec<IpAddr> = live(
        Field::list("machine.network.nameservers", &kind::ADDRESS, MAX_DNS_SERVERS, "from DHCP"),
        "DNS servers of the machine.");

    SEARCH_DOMAINS: Vec<String> = live(
        Field::list("machine.network.searchDomains", &kind::DOMAIN, MAX_DNS_SERVERS, ""),
        "DNS search domains.");

    TIME_SERVERS: Vec<String> = live(
        Field::list("machine.time.servers", &kind::HOST, MAX_DNS_SERVERS, "from DHCP"), "NTP servers.");

    ENV: BTreeMap<String, String> = at_boot(
        Field::table("machine.env", &kinds::PROXY_VARIABLE, &kinds::PROXY_VALUE, MAX_HOST_ITEMS),
        "Proxy for image pulls: `http_proxy`, `https_proxy` and `no_proxy`.");

    MODULES: MappingList = at_boot(
        Field::items("machine.kernel.modules", MAX_HOST_ITEMS).identified_by(&["name"]), "Kernel modules to load.");

    MODULE_NAME: String = at_boot(
        Field::required("machine.kernel.modules[].name", &kinds::MODULE), "Name of the module.");

    MODULE_PARAMETERS: Vec<String> = at_boot(
        Field::list("machine.kernel.modules[].parameters", &kinds::WORD, MAX_HOST_ITEMS, ""),
        "Parameters, as `name=value`.");

    EXTENSIONS: Vec<String> = at_boot(
        Field::list("machine.extensions", &kinds::EXTENSION, MAX_HOST_ITEMS, ""),
        "Extensions of the image to activate, by name.")
        .set();

    DISKS: MappingList = at_boot(
        Field::items("machine.disks", MAX_HOST_ITEMS).identified_by(&["device"]), "Further disks to partition and mount.")
        .note("Only an empty disk is partitioned. Nothing is ever deleted or shrunk.");

    DISK_DEVICE: PathBuf = at_boot(
        Field::required("machine.disks[].device", &kind::DISK),
        "The disk, best by a stable name below `/dev/disk/by-id`.");

    DISK_ENCRYPTED: Option<bool> = at_boot(
        Field::optional("machine.disks[].encrypted", &kind::BOOLEAN, "true on an encrypted node"),
        "Whether its new partitions are encrypted, with a key that needs the machine's TPM.")
        .level(FeatureLevel(6));

    PARTITIONS: MappingList = at_boot(
        Field::items("machine.disks[].partitions", MAX_HOST_ITEMS).identified_by(&["mountpoint", "name"])
            .not_empty("needs a partition with a mountpoint or a name"),
        "Its partitions, in their order on the disk.");

    MOUNTPOINT: Option<PathBuf> = at_boot(
        Field::optional("machine.disks[].partitions[].mountpoint", &kinds::MOUNTPOINT, "none"),
        "Directory below `/var/mnt` or `/var/lib`.");

    FILE_SYSTEM: Option<String> = at_boot(
        Field::optional("machine.disks[].partitions[].filesystem", &kinds::FILE_SYSTEM, "ext4"),
        "File system of a new partition. An existing one keeps its own.")
        .level(FeatureLevel(6));

    PARTITION_NAME: Option<String> = at_boot(
        Field::optional("machine.disks[].partitions[].name", &kinds::PARTITION_NAME, "none"),
        "In place of `mountpoint`: the partition stays raw, and appears as `/dev/muster/NAME`.")
        .level(FeatureLevel(6));

    PARTITION_SIZE: Option<u64> = at_boot(
        Field::optional("machine.disks[].partitions[].size", &kinds::SIZE, "the rest"),
        "Size, such as `100GB`.");
}
