# shellcheck shell=bash
# shellcheck disable=SC2154 # variables of os.sh
# The part `extensions` of tests/os.sh.

start_network
export TGT_IPC_SOCKET=$work/tgt XDG_CONFIG_HOME=$images/extension-keys
echo 'on the target' >target.disk && truncate -s 64M target.disk
tgtd --foreground --iscsi portal=10.99.0.1:3260 &>tgtd.log &
echo $! >tgtd.pid
eventually 30 tgtadm --mode target --op new --tid 1 --targetname iqn.2000-01.example.lab:disk
tgtadm --mode logicalunit --op new --tid 1 --lun 1 --backing-store "$work/target.disk"
tgtadm --mode target --op bind --tid 1 --initiator-address ALL

musterctl init lab --control-planes 1
with() { sed "s|^machine:|&\\n  extensions: [$1]|" lab/node.yaml >changed.yaml; }
with 'panics, absent'
musterctl os image --config changed.yaml --from "$(built extended raw)" -o 1.disk
truncate -s 8G 1.disk
power_on 1 -chardev "socket,id=agent,path=$work/agent,server=on,wait=off" -device virtio-serial-pci \
  -device virtserialport,chardev=agent,name=org.qemu.guest_agent.0

say 'bad input to extension.sh'
extension() { "$repository/deploy/os/extension.sh" "$@" --out "$work/made"; }
# The same for a directory with one program: its path, its text, further options.
with_file() { rm -rf given && install -D /dev/stdin "given/$1" <<<"$2" && extension mine --directory given "${@:3}"; }
refuses 'expected a name' extension 'My Own'
refuses 'would be empty' extension mine
refuses 'expected a --package' extension mine --package -o
refuses 'is no directory' extension mine --directory absent
refuses 'lacks db.key' extension open-iscsi --secure-boot lab
refuses "cannot reach Debian's" extension open-iscsi
refuses 'has no module absent' extension mine --module absent
refuses 'only usr and etc' with_file opt/tool text
refuses 'would replace files of the image' with_file usr/lib/x86_64-linux-gnu/libc.so.6 text
refuses 'names of programs' with_file usr/local/bin/mount text
refuses 'would change Muster' with_file usr/lib/systemd/system/musterd.service.d/mine.conf text
refuses 'would change Muster' with_file usr/bin/musterd text
"$repository/deploy/os/keys.sh" keys >/dev/null
kernel=$(grep -Pom 1 '/usr/lib/modules/\K[^/]+(?=/)' "$(built extended files)")
refuses 'no unsigned module' with_file "usr/lib/modules/$kernel/mine.ko" text --secure-boot keys
refuses 'no interpreter' with_file usr/bin/tool '#!/bin/sh'
refuses '/bin/sh is not executable' with_file usr/lib/systemd/system/mine.service $'[Service]\nExecStart=/bin/sh' --start mine.service
[[ ! -e made ]]

say 'the build refuses a bad extension'
build() {
  MUSTER_BIN=$repository/target/emulation "$repository/deploy/os/build.sh" --out "$work/made" --formats release --unsigned \
    --drivers virtio --no-kubernetes --extension "$@"
}
bad=$images/extensions/overlay/usr/lib/muster-os/extensions
refuses 'is no extension' build lab/node.yaml
refuses 'no signed extension' build "$bad/unsigned.raw"
refuses "not signed with the image's key" build "$bad/foreign.raw"
refuses 'it is damaged' build "$bad/damaged.raw"
refuses 'replace files of the extension lab' build "$images/extensions/1/lab.raw" --extension "$images/extensions/rival.raw"
jq -e '[.components[].name] | index("open-iscsi") and index("libglib2.0-0t64")' "$(built extended cdx.json)"

say 'after two panics the machine comes up, and refuses a name that the image lacks'
shows 1 'no extension absent .it has damaged, faulty,'
[[ $(console 1 | grep -ac 'Kernel panic') == 2 ]]
refuses 'no extension absent' ctl apply-config --nodes 10.99.0.11 --file changed.yaml --code < <(code_of 1)

say 'broken extensions are reported, and the node and the others work'
with 'qemu-guest-agent, open-iscsi, lab, large, faulty, damaged, foreign, unsigned'
ctl apply-config --nodes 10.99.0.11 --file changed.yaml --code < <(code_of 1)
shows 1 'state +ready'
healthy
# `config status` fails if there are problems.
problems() { ctl config status "$@" || true; }
for name in damaged foreign unsigned; do eventually 60 prints "extensions\\.$name.*is damaged, or not signed" problems; done
prints '^faulty lab large open-iscsi qemu-guest-agent$' xargs < <(ctl read /usr/.systemd-sysext/extensions -n cp-1)
eventually 200 prints 'extensions\.faulty.*crashes.service has failed .exit-code., hangs.service hangs' problems
refuses 'no extension absent' ctl config patch -p 'machine: {extensions: [absent]}' --dry-run

say 'a large extension loads, and the firmware holds none of it'
(($(stat -c %s "$images/extensions/large.raw") > 512 << 20))
prints '^the end$' ctl read /usr/lib/firmware/large/z.txt -n cp-1
(($(tar -xOf "$(built extended release)" os-kernel | wc -c) < 64 << 20))

say 'the guest agent answers, but runs nothing and opens no file'
agent() { socat -t 5 - UNIX-CONNECT:agent,shut-none <<<"{\"execute\": \"guest-$1\", \"arguments\": {${2-}}}"; }
eventually 120 prints '"ip-address": "10\.99\.0\.11"' agent network-get-interfaces
eventually 60 prints 'guest-exec.*(disabled|not allowed)' agent exec '"path": "/usr/bin/systemctl"'
eventually 60 prints 'guest-file-open.*(disabled|not allowed)' agent file-open '"path": "/etc/hosts"'

say 'open-iscsi logs in, with a module that the root lacks'
[[ $(grep -oE 'iscsi_tcp|virtio_net' "$(built extended files)" | sort -u) == virtio_net ]]
# Argument: the version of the extension `lab`.
works() {
  prints "^$1\$" ctl read /etc/lab/version -n cp-1
  eventually 200 prints 'ip-10\.99\.0\.1:3260-iscsi-iqn.*:disk-lun-1' ctl ls /dev/disk/by-path -n cp-1
  prints ' 65536 sda$' ctl read /proc/partitions -n cp-1
}
# Prints the names that have logged in.
initiators() { tgtadm --mode target --op show | awk '$1 == "Initiator:" { print $2 }' | sort -u; }
works 1
initiator=$(initiators)
[[ $initiator =~ ^iqn\.[a-z0-9.-]+:01:[0-9a-f]{32}$ ]]

say 'an upgrade brings another version; a member starts without those that the image lacks'
ctl config patch --yes -p 'machine: {extensions: [qemu-guest-agent, open-iscsi, lab, large]}'
eventually 60 prints '"machine"' problems -o json
ctl upgrade --image "$(built extended-again release)" --sign --allow-outage --settle 5s --deadline 20m
works 2
[[ $(initiators) == "$initiator" ]]
eventually 60 prints 'extensions\.large.*no extension large .it has lab, open-iscsi, qemu-guest-agent' problems

say 'a rollback brings the old one'
ctl rollback --allow-outage --watch --settle 5s --deadline 20m
works 1
prints '^the end$' ctl read /usr/lib/firmware/large/z.txt -n cp-1

say 'the hypervisor shuts the machine down through the agent'
eventually 120 prints return agent ping
agent shutdown
eventually 300 test ! -e 1.pid
