# shellcheck shell=bash
# The images of the part `extensions`; sourced by images.sh.

# Writes standard input into a file of an extension: its directory, the path.
put() { install -D -m 0644 /dev/stdin "$1/$2"; }

# An extension that logs in to the lab's target as a CSI driver would: its directory, its version.
lab_extension() {
  put "$1" etc/lab/version <<<"$2"
  put "$1" usr/lib/systemd/system/lab-login.service <<'UNIT'
[Unit]
After=iscsid.service
StartLimitIntervalSec=0

[Service]
Type=oneshot
ExecStart=/usr/bin/env -i PATH=/sbin:/bin iscsiadm -m discovery -t sendtargets -p 10.99.0.1 --login
Restart=on-failure
UNIT
}

# One service crashes. The other hangs, and claims that the boot must wait for it.
faulty_extension() {
  put "$1" usr/lib/systemd/system/crashes.service <<'UNIT'
[Unit]
FailureAction=reboot-force

[Service]
ExecStart=/usr/bin/false
UNIT
  put "$1" usr/lib/systemd/system/hangs.service <<'UNIT'
[Unit]
DefaultDependencies=no
Before=sysinit.target network.target shutdown.target
Conflicts=shutdown.target

[Service]
Type=oneshot
ExecStart=/usr/bin/sleep infinity
UNIT
}

# It stands for a driver that crashes the kernel when it finds its device.
panicking_extension() {
  put "$1" usr/lib/panic.conf <<<'w /proc/sysrq-trigger - - - - c'
  put "$1" usr/lib/udev/rules.d/90-panic.rules <<<'KERNEL=="vda", RUN+="/usr/bin/systemd-tmpfiles --create /usr/lib/panic.conf"'
}

# Runs a function of this file that makes extensions, unless its inputs are unchanged: the directory's name, the function.
cached_extensions() {
  local tools
  tools=$(tools_digest)
  cached "$1" "$(digest "$tools" tests/os/extension-images.sh)" "$2"
}

# Makes all extensions in a new directory.
make_extensions() (
  from=$(mktemp -d) out=$1 bad=$1/overlay/usr/lib/muster-os/extensions
  trap 'rm -rf "$from"' EXIT
  extension() { deploy/os/extension.sh "$1" --out "$out" "${@:2}" >/dev/null; }
  extension qemu-guest-agent
  extension open-iscsi
  for version in 1 2; do
    lab_extension "$from/lab" $version
    extension lab --directory "$from/lab" --file /usr/bin/env --start lab-login.service --out "$out/$version"
  done
  faulty_extension "$from/faulty"
  extension faulty --directory "$from/faulty" --file /usr/bin/false --file /usr/bin/sleep --start crashes.service --start hangs.service
  put "$from/large" usr/lib/firmware/large/a.bin < <(yes firmware | head -c 512M)
  put "$from/large" usr/lib/firmware/large/z.txt <<<'the end'
  extension large --directory "$from/large"
  panicking_extension "$from/panics"
  extension panics --directory "$from/panics"
  put "$from/rival" etc/lab/version <<<0
  extension rival --directory "$from/rival"

  # --emulation leaves these devices out of udev's first pass.
  printf '%s\n' '[Service]' 'ExecStart=udevadm trigger --action=add -s virtio-ports' |
    put "$out/overlay" usr/lib/systemd/system/systemd-udev-trigger.service.d/ports.conf

  # The build refuses these, so they enter the image as an overlay.
  deploy/os/keys.sh "$from/keys" >/dev/null
  put "$from/plain" usr/share/plain <<<plain
  extension foreign --directory "$from/plain" --out "$bad" --secure-boot "$from/keys"
  for name in unsigned damaged; do extension $name --directory "$from/plain" --out "$bad"; done
  sfdisk --quiet --delete "$bad/unsigned.raw" 3
  start=$(sfdisk --json "$bad/damaged.raw" | jq '.partitiontable.partitions[0].start')
  printf damage | dd of="$bad/damaged.raw" seek="$start" conv=notrunc status=none
)

extension_images() {
  local made=$MUSTER_OS_IMAGES/extensions name both=()
  # The default key is made there.
  local -x XDG_CONFIG_HOME=$MUSTER_OS_IMAGES/extension-keys
  deploy/prerequisites.sh tgt
  cached_extensions extensions make_extensions
  for name in qemu-guest-agent open-iscsi; do both+=(--extension "$made/$name.raw"); done
  small extended 1 --formats raw,release "${both[@]}" --extension "$made/1/lab.raw" --extension "$made/large.raw" \
    --extension "$made/faulty.raw" --extension "$made/panics.raw" --overlay "$made/overlay"
  small extended-again 2 "${both[@]}" --extension "$made/2/lab.raw"
}

# Makes an extension in a new directory. It makes a thin volume once, as a storage driver would.
make_volumes() {
  local from
  from=$(mktemp -d)
  put "$from" usr/lib/systemd/system/lab-volume.service <<'UNIT'
[Unit]
ConditionPathExists=!/var/lib/lab-volume

[Service]
Type=oneshot
StateDirectory=lab-volume
ExecStart=/usr/bin/env lvm vgcreate lab /dev/disk/by-id/virtio-lvm
ExecStart=/usr/bin/env lvm lvcreate --size 64M --thinpool pool --virtualsize 1G --name thin lab
UNIT
  deploy/os/extension.sh volumes --directory "$from" --file /usr/bin/env --start lab-volume.service --out "$1"
  rm -r "$from"
}

# The image of the part `devices`.
device_image() {
  local -x XDG_CONFIG_HOME=$MUSTER_OS_IMAGES/extension-keys
  cached_extensions volumes make_volumes
  small devices 1 --formats raw --extension lvm --extension multipath --extension intel-graphics --extension amd-graphics \
    --extension "$MUSTER_OS_IMAGES/volumes/volumes.raw"
}
