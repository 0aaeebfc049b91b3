# shellcheck shell=bash
# shellcheck disable=SC2154 # variables of os.sh
# The part `platforms` of tests/os.sh. No machine gets a cloud without --metadata-url: it would ask the real address.

# shellcheck source=tests/os/protection.sh
. "$repository/tests/os/protection.sh"
# shellcheck source=tests/os/platform-firewall.sh
. "$repository/tests/os/platform-firewall.sh"
start_network
musterctl init lab --control-planes 1 --static 10.99.0.21 --no-mdns
raw=$(built first raw)

say 'bad input to os image and cloud.sh'
convert=$repository/deploy/os/cloud.sh
refuses 'possible values: metal, nocloud' musterctl os image --from "$raw" --platform ec2 -o a.raw
refuses 'an IP address' musterctl os image --from "$raw" --platform aws --metadata-url http://metadata -o a.raw
refuses 'has no metadata service' musterctl os image --from "$raw" --platform vmware --metadata-url http://10.99.0.1 -o a.raw
prints 'It has no secret' musterctl os image --from "$raw" --platform nocloud -o a.raw
refuses 'is no raw disk' "$convert" aws "$(built first iso)"
refuses 'from 8 to' "$convert" aws a.raw 7

say 'each format holds the same disk'
for platform in openstack vmware azure gcp hetzner; do "$convert" $platform a.raw; done
refuses exists "$convert" aws a.raw
for pair in qcow2:qcow2 vmdk:vmdk vpc:vhd; do
  qemu-img compare -f raw -F "${pair%:*}" a.raw "a.${pair#*:}"
  qemu-img info -f "${pair%:*}" --output json "a.${pair#*:}" | jq -e '."virtual-size" == 8 * 1073741824'
done
prints 'create type: streamOptimized' qemu-img info a.vmdk
[[ $(stat -c '%s %a' a.vhd) == "$(((8 << 30) + 512)) 600" ]]
tar -xzf a.tar.gz disk.raw
[[ $(stat -c %s disk.raw) == $((8 << 30)) ]]
qemu-img compare -f raw -F raw a.raw disk.raw
xz -dc a.raw.xz | cmp - a.raw
qemu-img convert -f qcow2 -O raw a.qcow2 1.disk
rm a.* disk.raw

say 'NoCloud as Proxmox writes it: its own user data is refused, at the address of its network-config'
mkdir volume
printf '#cloud-config\nhostname: pve-1\n' >volume/user-data
echo 'local-hostname: pve-1.lab' >volume/meta-data
cat >volume/network-config <<'YAML'
version: 1
config:
  - type: physical
    name: eth0
    mac_address: '52:54:00:00:00:01'
    subnets: [{type: static, address: '10.99.0.21', netmask: '255.255.255.0', gateway: '10.99.0.1'}]
  - {type: nameserver, address: ['10.99.0.1'], search: [lab]}
YAML
boot_with_volume() {
  xorriso -report_about SORRY -as mkisofs -V cidata -J -R -o volume.iso volume 2>/dev/null
  power_on 1 -cdrom volume.iso
}
boot_with_volume
shows 1 'state +waits for a configuration.*the user data is a #cloud-config'
shows 1 'addresses +10\.99\.0\.21$|addresses +10\.99\.0\.21[^,0-9]'
eventually 60 prints '#cloud-config' musterctl os logs 10.99.0.21 --insecure
power_off 1

say 'with node.yaml it founds a cluster under the name of its meta-data'
gzip <lab/node.yaml | base64 >volume/user-data
boot_with_volume
shows 1 'state +ready'
healthy
prints '^search lab$' ctl read /run/systemd/resolve/resolv.conf -n pve-1
cut_power 1

say 'Azure: missing, oversized and malformed user data are named, and it reports ready all the same'
export MUSTER_CONFIG=$work/cloud-contexts
musterctl init cloud --control-planes 1 --static 10.99.0.12 --no-mdns --encrypt
musterctl os image --from "$(built signed raw)" --platform azure --metadata-url http://10.99.0.1:8080 -o 2.disk
truncate -s 8G 2.disk && mkdir 2.tpm
power_on 2
shows 2 'state +waits for the metadata service of azure: no reply from http://10\.99\.0\.1:8080'
give() { cat >user-data.new && mv user-data.new user-data; }
give </dev/null
start_process service socat TCP-LISTEN:8080,bind=10.99.0.1,fork,reuseaddr "EXEC:$repository/tests/os/platform-service.sh"
shows 2 'state +waits for a configuration.*there is no user data'
prints '^200 POST .*<State>Ready' cat requests.log
head -c 100M /dev/zero | gzip | give
shows 2 'state +waits for a configuration.*the user data is too large'
sed 's/^machine:/&\n  instal: {}/' cloud/node.yaml | give
shows 2 'state +waits for a configuration.*node\.yaml:[0-9]+: .*unknown field'
token=$(awk '$1 == "token:" { gsub(/"/, "", $2); print $2 }' cloud/node.yaml)
journal=$(musterctl os logs 10.99.0.12 --insecure)
[[ $token && $journal == *'unknown field'* && $journal$(console 2) != *"$token"* ]]

say 'corrected user data is taken, and reaches the disk only encrypted'
give <cloud/node.yaml
shows 2 'state +ready'
healthy
prints '"topology.kubernetes.io/zone":"westeurope-1"' ctl read /config/platform.json -n cloud-2
prints '^nft_reject_inet [0-9]+ [1-9]' ctl read /proc/modules -n cloud-2
prints 'cloud-2 +on +LUKS2, TPM +azure' ctl status
lacks 2 "$token"
# One report for each boot.
[[ $(grep -c POST requests.log) == 2 && $(grep -vc ^200 requests.log) == 0 ]]

say 'its rules keep pods and users from the service, and leave DNS'
ctl read /run/muster-os/metadata.nft -n cloud-2 >rules.nft
try_firewall rules.nft

say 'a member boots without its metadata service'
cut_power service
power_off 2
forget_console 2
power_on 2
shows 2 'state +ready'
healthy
[[ $(console 2) != *'waits for the metadata'* ]]
prints westeurope-1 ctl read /config/platform.json -n cloud-2
