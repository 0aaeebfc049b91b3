# shellcheck shell=bash
# The part `fallback` of tests/os.sh.

start_network
musterctl init lab --control-planes 1
make_disk 1 lab/node.yaml
# An earlier installation has left a default that would select an entry without tries.
mkdir shell
printf '%s\r\n' 'setvar LoaderEntryDefault -guid 4a67b082-0a4c-41cf-b6c7-440b29bb8c4f -nv -bs -rt =L"muster-*" =0000' \
  'dmpstore -all LoaderEntryDefault' 'reset -s' >shell/startup.nsh
cp /usr/share/OVMF/OVMF_VARS_4M.fd 1.vars
timeout 5m qemu-system-x86_64 -machine q35 -nodefaults -display none -serial file:shell.log -drive if=virtio,readonly=on,file=fat:shell \
  -drive if=pflash,format=raw,readonly=on,file=/usr/share/OVMF/OVMF_CODE_4M.fd -drive if=pflash,format=raw,file=1.vars
grep -aq 'm\.u\.s\.t\.e\.r' shell.log
power_on 1
shows 1 'state +ready'
healthy
variables=$(ctl ls /sys/firmware/efi/efivars -n cp-1)
[[ $variables == *LoaderDevicePartUUID* && $variables != *LoaderEntryDefault* ]]

upgrade() { ctl upgrade --image "$1" --sign --allow-outage --settle 5s --deadline "${2:-20m}"; }

# Starts an upgrade, and does not watch it.
begin_upgrade() {
  forget_console 1
  upgrade "$@" &>upgrade.log &
  echo $! >upgrade.pid
}

# Packs the second image again, after a command has changed its files.
repack() {
  rm -rf files changed.release && mkdir files && tar -C files -xf "$(built second release)"
  truncate -s 4096 files/os-root files/os-kernel
  (cd files && eval "$2")
  musterctl release build files changed.release --release-version "$(jq -r .version files/os).$1" >/dev/null
}

forget_releases() { ctl release list -o json | jq -r '.releases[].version' | xargs -rn 1 musterctl --timeout 3m release remove; }

say 'what cannot work is refused before anything is written'
booted=$(boot_id cp-1)
refuses 'not signed|no signature' ctl upgrade --image "$(built second release)" --allow-outage
repack large 'truncate -s 33M os-verity'
refuses 'too large' upgrade changed.release
# A node that answers late refuses only within the rollout.
ctl rollout abort
repack etcd "jq '.etcd = \"3.6.5\"' os >new && mv new os"
refuses 'etcd from .* to 3.6.5' upgrade changed.release
# The header of a program for arm64.
repack arm64 "printf '\\177ELF\\2\\1\\1\\0\\0\\0\\0\\0\\0\\0\\0\\0\\2\\0\\267\\0' >musterd"
refuses 'aarch64' upgrade changed.release
[[ $(boot_id cp-1) == "$booted" ]]
prints 'size= *4194304, .*muster-root-b' sfdisk --dump 1.disk
[[ $(sfdisk --part-uuid 1.disk 5 | tr -d - | tr A-F a-f) != "$(jq -r '.rootHash[:32]' "$(built second json)")" ]]
forget_releases

# Arguments: the image, a line of its console, the reason in the rollout, its deadline.
falls_back() {
  begin_upgrade "$(built "$1" release)" "${4-}"
  shows 1 "$2"
  forget_console 1
  shows 1 'Muster OS .*os\.1 .slot a'
  shows 1 'state +ready'
  eventually 300 prints "it returned to .*$3" ctl rollout status
  cut_power upgrade
  runs cp-1 1
  eventually 120 ctl rollout abort
  forget_releases
}

say 'a kernel that panics'
falls_back panics 'Kernel panic' 'did not boot'
say 'a kernel that hangs'
falls_back hangs 'Kernel panic' 'did not boot'
say 'a musterd that fails'
falls_back fails 'os\.5 .slot b' 'exit'
say 'an image without a network'
falls_back offline 'os\.6 .slot b' 'confirm' 1m

say 'a power cut while the slot is written'
slot_b=$(($(sfdisk --json 1.disk | jq '.partitiontable.partitions[4].start') * 512))
tar -xf "$(built second release)" os-root
# The image before may begin with the same bytes.
head -c 65536 /dev/zero | dd of=1.disk oflag=seek_bytes seek=$slot_b conv=notrunc status=none
begin_upgrade "$(built second release)"
promptly 600 cmp -s -n 65536 -i "0:$slot_b" os-root 1.disk
cut_power 1
[[ $(sfdisk --part-uuid 1.disk 5 | tr -d - | tr A-F a-f) != "$(jq -r '.rootHash[:32]' "$(built second json)")" ]] ||
  fail 'the power was cut too late'
power_on 1
shows 1 'os\.1 .slot a'
shows 1 'os\.2 .slot b'
eventually 1200 prints 'finished' ctl rollout status
cut_power upgrade
runs cp-1 2

say 'a rollback, and the upgrade again'
ctl rollback --allow-outage --watch --settle 5s --deadline 20m
runs cp-1 1
upgrade "$(built second release)"
runs cp-1 2

say 'three power cuts, each before the root has been read'
has_all_tries() { [[ $(ctl ls /boot/loader/entries -n cp-1 | grep -c '+3\.conf') == 2 ]]; }
eventually 120 has_all_tries
cut_power 1
for _ in 1 2 3; do
  forget_console 1
  power_on 1
  shows 1 'os\.2 .slot b'
  cut_power 1
done
forget_console 1
power_on 1
shows 1 'state +ready'
eventually 1200 runs cp-1 2

say 'a slot that is damaged later'
eventually 600 has_all_tries
cut_power 1
head -c 65536 /dev/zero | dd of=1.disk oflag=seek_bytes seek=$((slot_b + 65536)) conv=notrunc status=none
forget_console 1
power_on 1
# The older slot gives it a second round.
for _ in 1 2; do
  shows 1 'dm-verity device corrupted'
  shows 1 'os\.1 .slot a'
  forget_console 1
done
eventually 1200 runs cp-1 1
prints 'did not boot' ctl status -n cp-1 -o json
eventually 120 prints 'cp-1 has fallen back' ctl health
