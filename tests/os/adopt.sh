# shellcheck shell=bash
# shellcheck disable=SC2154 # variables of os.sh
# The part `adopt` of tests/os.sh.

start_network
MUSTER_CONFIG=$work/stranger musterctl init other --control-planes 1
stranger() { MUSTER_CONFIG=$work/stranger musterctl "$@"; }
musterctl init lab --control-planes 1

say 'a machine without a configuration boots the file for PXE, and is found'
musterctl os image --from "$(built first efi)" -o adopt.efi
truncate -s 8G 1.disk && truncate -s 1G small.disk
echo 'old data' | dd of=1.disk conv=notrunc status=none
# An emulator takes minutes to fetch it by TFTP.
power_on 1 -kernel adopt.efi -no-reboot -drive 'if=none,id=small,format=raw,file=small.disk' -device virtio-blk-pci,drive=small,serial=small
shows 1 'addresses +10\.99\.0\.11'
eventually 60 prints '10\.99\.0\.11 .*/dev/vdb 8.*system-1.*enp0s3 52:54:00:00:00:01 +waits for a configuration' stranger discover

say 'a stranger cannot take it over, and tells it nothing'
apply=(apply-config --nodes 10.99.0.11 --file)
refuses 'cannot prove' stranger "${apply[@]}" other/node.yaml
refuses "does not know this operator's key" stranger "${apply[@]}" other/node.yaml --insecure
refuses "does not know this operator's key" stranger os logs 10.99.0.11 --insecure
refuses 'does not have this code' stranger "${apply[@]}" other/node.yaml --code <<<AAAA-AAAA-AAAA-AAAA
prints 'waits for a configuration' stranger os logs 10.99.0.11 --code < <(code_of 1)
[[ $(musterctl os logs 10.99.0.11 --insecure) != *"$(code_of 1)"* ]]

# The file is public, so it cannot prove a machine.
refuses 'cannot prove' musterctl "${apply[@]}" lab/node.yaml

say 'bad configurations are named, and nothing is written'
with() { sed "s|^machine:|&\\n  $1|" lab/node.yaml >changed.yaml && musterctl "${apply[@]}" changed.yaml --insecure; }
refuses 'unknown field' with 'instal: {}'
refuses 'no disk is empty: /dev/vdb .* has data' with '# none'
refuses 'has data; to overwrite it' with 'install: {disk: /dev/disk/by-id/virtio-system-1}'
refuses 'too small' with 'install: {diskSelector: {serial: small}}'
refuses 'ambiguous' with 'install: {wipe: true, diskSelector: {serial: "s*"}}'
refuses 'has no interface eth9' with 'network: {interfaces: [{interface: eth9}]}'
cp "$(built second release)" second.release
install='install: {wipe: true, diskSelector: {serial: system-1}, image: second.release, extraKernelArgs: [lab.test=1]}'
refuses 'not trusted' with "$install"
[[ $(head -c 8 1.disk) == 'old data' && $(stat -c %b small.disk) == 0 ]]

say 'the owner adopts it, with another image to install'
musterctl release sign second.release --key lab/release.key >/dev/null
prints 'installs itself on /dev/vdb' with "$install"
eventually 1200 test ! -e 1.pid
power_on 1
shows 1 'state +ready'
healthy
runs cp-1 2
prints ' lab\.test=1' ctl read /proc/cmdline -n cp-1

say 'modules need a reboot, which is a rollout'
patch=(config patch -p 'machine: {kernel: {modules: [{name: nbd, parameters: [nbds_max=3]}]}, install: {extraKernelArgs: [lab.test=2]}}' --yes)
prints 'needs a reboot' ctl "${patch[@]}" --dry-run
ctl "${patch[@]}"
ctl config rollout --allow-outage --watch --settle 5s --deadline 20m
prints ' lab\.test=2' ctl read /proc/cmdline -n cp-1
prints '^3$' ctl read /sys/module/nbd/parameters/nbds_max -n cp-1

say 'without a usable state it answers, and can be erased'
# Its boot entries have just been written, and must survive this.
cut_power 1
state=$(sfdisk --json 1.disk | jq '.partitiontable.partitions[7].start')
dd if=/dev/zero of=1.disk seek="$state" count=4096 conv=notrunc status=none
forget_console 1
power_on 1
shows 1 'has no usable state'
eventually 120 musterctl os wipe 10.99.0.11 --yes
shows 1 'waits for a configuration'
