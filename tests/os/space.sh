# shellcheck shell=bash
# shellcheck disable=SC2154 # variables of os.sh
# The part `space` of tests/os.sh. The state partition is filled and damaged from outside, while the machine is off.

# shellcheck source=tests/os/protection.sh
. "$repository/tests/os/protection.sh"
at=10.99.0.11

# Prints the start or the size of the state partition of machine 1, in bytes.
state() { sfdisk --json 1.disk 2>/dev/null | jq ".partitiontable.partitions[7].$1 * 512"; }

# Runs a function in the state partition, in a mount namespace of its own: options of the mount, the function.
in_state() {
  mkdir -p var
  unshare --mount bash -euo pipefail -c "$(declare -f fill "$2")
    mount -o loop,offset=$(state start),sizelimit=$(state size),$1 1.disk var; cd var; $2; cd ..; umount var"
}

# Takes all blocks that root gets without CAP_SYS_RESOURCE, as in a pod: a directory.
fill() {
  local size n=0
  mkdir -p "$1"
  for size in 256M 8M 256K 4K; do
    while setpriv --bounding-set -sys_resource fallocate -l $size "$1/$((n += 1))" 2>/dev/null; do :; done
  done
}

# The disk has discard and no command for zeros, like a SATA SSD.
boot() {
  [[ ! -e 1.console ]] || forget_console 1
  power_on 1 -global virtio-blk-device.write-zeroes=off
  shows 1 "$1"
}

room() { ctl os space $at "${@:2}" -o json | jq -e "$1"; }
var() { ctl df -n cp-1 -o json | jq -e ".fileSystems[] | select(.mountPoint == \"/var\") | $1"; }
has_data() { [[ $(etcdctl get --print-value-only kept) == yes ]]; }
has_grown() { var '.size > 15e9 and (.size - .used - .available | . > 7e8 and . < 9e8)'; }
backs_up() {
  code_of 1 | ctl os backup $at "$1" --code
  prints totalKey etcdctl snapshot status "$1" -w json
  grep -qaF kept "$1"
}

start_network
musterctl init lab --control-planes 1
make_disk 1 lab/node.yaml
boot 'state +ready'
healthy
ctl etcd client-config --out etcd --ttl 3h >/dev/null
# shellcheck source=/dev/null
. etcd/etcdctl.env
export ETCDCTL_COMMAND_TIMEOUT=60s ETCDCTL_DIAL_TIMEOUT=60s
etcdctl put kept yes
options=$(ctl read /proc/1/mounts -n cp-1 | awk '$2 == "/var" { print $4 }')
power_off 1

say 'root in a pod takes all that it can, and etcd still grows'
as_pod() {
  mkdir -p log/pods/a/b mnt/keep && echo precious >mnt/keep/file && ln -s ../lib/muster mnt/link
  head -c 4M /dev/zero >log/pods/a/b/0.log
  fill mnt/database
  (($(stat -f -c '%a == 0 && %f * %S >= 250 << 20' .)))
}
in_state "$options" as_pod
boot 'state +ready.*disk is full'
eventually 120 has_data
for n in {1..12}; do head -c 1000000 /dev/zero | tr '\0' x | etcdctl put "large/$n" >/dev/null; done
{ ctl health -o json || true; } | jq -e '.checks[] | select(.id == "disk-space") | .passed == false'
room '.available == 0 and (.hasPausedPods | not) and any(.entries[]; .path == "/var/mnt/database" and .bytes > 2e9)'

say 'only a confirmed directory of pods is deleted, and the node is well again'
refuses 'needs a confirmation' ctl os free $at --path /var/mnt/database </dev/null
for path in /config /var/lib /var/lib/muster/etcd /var/mnt/../lib/muster/raft /var/mnt/link/raft; do
  refuses 'not a plain path|data of the node|through a link' ctl os free $at --path $path --yes
done
ctl os free $at --logs --yes
room '.entries[0].bytes < 1e5' /var/log/pods
ctl os free $at --path /var/mnt/database --yes
healthy
has_data
power_off 1

say 'without a block or an inode, the spare files start the node'
as_privileged_pod() {
  [[ $(<mnt/keep/file) == precious && ! -e mnt/database && -s lib/muster-spare/stock/blocks ]]
  mkdir -p mnt/files lib/muster/kubernetes/containerd/layer lib/muster/releases/kept
  touch lib/muster/releases/kept/images.imported
  (cd mnt/files && seq "$(($(stat -f -c %d .) - 100))" | xargs touch)
  fill lib/muster/kubernetes/containerd/layer
  (cd mnt/files && touch more-{1..100} 2>/dev/null) || true
  (($(stat -f -c '%f * %S < 20 << 20' .)))
}
in_state resuid=0 as_privileged_pod
boot 'state +ready.*disk is full'
room '.hasPausedPods and .freeInodes < 2000 and any(.entries[]; .path == "/var/mnt/files")'
eventually 120 etcdctl put spare yes
backs_up running.db
eventually 600 has_data
power_off 1

say 'with no byte left and a damaged Raft store: the journal, a backup, and the deletion of images'
to_the_last_byte() {
  local file
  echo 0 >"/sys/fs/ext4/$(basename "$(findmnt -no SOURCE .)")/reserved_clusters"
  tar -cf ../raft.tar lib/muster/raft
  find lib/muster/raft/data -type f -size +0 | while read -r file; do
    head -c 512 /dev/zero | tr '\0' U | dd of="$file" conv=notrunc status=none
  done
  fill lib/muster/kubernetes/containerd/more
  (($(stat -f -c '%f < 16' .)))
}
in_state resuid=0 to_the_last_byte
boot 'state +has stopped.*disk is full'
prints 'musterd.service.*exited' ctl os logs $at
backs_up stopped.db
forget_console 1
ctl os free $at --images --yes
shows 1 'reboots: its images'
eventually 1200 room '.available > 1.5e9' /var/lib
ctl os free $at --path /var/mnt/files --yes
power_off 1

say 'a lost superblock is repaired, and the partition grows into a larger disk'
put_raft_back() {
  [[ ! -e lib/muster/kubernetes/containerd && ! -e lib/muster/releases/kept/images.imported && ! -e mnt/files ]]
  rm -r lib/muster/raft && tar -xf ../raft.tar
}
in_state resuid=0 put_raft_back
dd if=/dev/zero of=1.disk bs=4096 seek=$(($(state start) / 4096)) count=1 conv=notrunc status=none
truncate -s 20G 1.disk
boot 'has no usable state'
ctl os fsck $at --yes
shows 1 'state +ready'
healthy
has_data
has_grown
power_off 1

say 'the node runs without its EFI partition, and a reset discards'
entry=$(mdir -b -i "$(esp 1)" ::loader/entries | head -n 1)
mtype -i "$(esp 1)" "$entry" | sed 's/^options /&module_blacklist=vfat /' >changed.conf
mcopy -o -i "$(esp 1)" changed.conf "$entry"
boot 'state +ready'
eventually 120 has_data
eventually 120 prints muster-esp ctl config status
cut_power 1
order_reset() { echo reboot >lib/muster/reset; }
in_state resuid=0 order_reset
[[ $(found_on 1 precious) ]]
boot 'waits for a configuration'
cut_power 1
lacks 1 precious "$(token)"
# Zeros that were written would take room in the file.
(($(stat -c '%b * %B' 1.disk) < 2 << 30))

say 'an encrypted partition grows, and has its reserve'
rm -r 1.disk 1.vars lab contexts*
musterctl init lab --control-planes 1 --encrypt
musterctl os image --config lab/node.yaml --from "$(built signed raw)" -o 1.disk
truncate -s 8G 1.disk && mkdir 1.tpm
boot 'state +ready'
power_off 1
truncate -s 20G 1.disk
boot 'state +ready'
healthy
var '.source == "/dev/mapper/muster-var"'
has_grown
