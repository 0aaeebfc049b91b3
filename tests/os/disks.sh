# shellcheck shell=bash
# The part `disks` of tests/os.sh. The disks in `bays` become /dev/vda and so on, and the system disk comes last.

start_network
musterctl init lab --control-planes 1
with() { sed "s|^machine:|&\\n  $1|" lab/node.yaml; }
bays() {
  local name
  bays=(-device 'virtio-scsi-pci,id=hba')
  for name; do
    bays+=(-drive "if=none,id=$name,format=raw,file=$name.disk" -device "virtio-blk-pci,drive=$name,serial=$name")
  done
}
# Attaches a disk to the running machine: file, serial.
plug() {
  monitor 1 "drive_add 0 if=none,id=$1,format=raw,file=$PWD/$1.disk" >/dev/null
  monitor 1 "device_add scsi-hd,bus=hba.0,drive=$1,serial=$2,device_id=$2,wwn=0x5000c500000000$(printf %02x "'$2")" >/dev/null
}
is_mounted() { prints "^$1 /var/mnt/$2 ext4 rw" ctl read /proc/1/mounts -n cp-1; }
has_own_files() { prints '^a$' ctl read /var/mnt/a/name -n cp-1 && prints '^b$' ctl read /var/mnt/b/name -n cp-1; }
is_untouched() { [[ $(stat -c %b "$1.disk") == 0 ]]; }
layout() { sfdisk --json "$1.disk" | jq -c '.partitiontable.partitions | map([.name, .start, .size])'; }

# As 6b7d5842 makes a data disk: with names, and with random UUIDs.
truncate -s 8G ab.disk 1.disk && truncate -s 1G c.disk spare.disk used.disk new.disk
sfdisk -q ab.disk <<<$'label: gpt\nstart=1MiB, size=64MiB, name=muster-data-1\nsize=64MiB, name=muster-data-2'
for at in a:1 b:65; do
  mkdir "${at%:*}" && echo "${at%:*}" >"${at%:*}/name"
  mkfs.ext4 -q -F -E "offset=$((${at#*:} << 20))" -d "${at%:*}" ab.disk 64M
done
before=$(layout ab)
sfdisk -q used.disk <<<$'label: gpt\nstart=1MiB, name=other'
mkfs.ext4 -q -F -E "offset=$((1 << 20))" -d a used.disk 64M

say 'a forgotten medium erases no data disk that has got the name of the system disk, and takes no other'
with 'install: {disk: /dev/vda, wipe: true}' >wipe.yaml
musterctl os image --config wipe.yaml --from "$(built first iso)" -o lab.iso
written=$(stat -c %y ab.disk)
bays ab
power_on 1 "${bays[@]}" -drive 'if=none,id=cd,media=cdrom,format=raw,file=lab.iso' -device ide-cd,drive=cd,bootindex=0
shows 1 '/dev/vda .*has data|installs itself'
cut_power 1
[[ $(stat -c %y ab.disk) == "$written" ]]
is_untouched 1

say 'a disk of an earlier release keeps its files and the names that the old image needs; an empty one is formatted'
a='{mountpoint: /var/mnt/a}' b='{mountpoint: /var/mnt/b}' c='{device: /dev/vdb, partitions: [{mountpoint: /var/mnt/c}]}'
with "network: {hostname: cp-1}\\n  disks: [{device: /dev/vda, partitions: [$a, $b]}, $c]" >disks.yaml
rm 1.disk 1.vars && make_disk 1 disks.yaml
forget_console 1
bays ab c
power_on 1 "${bays[@]}"
shows 1 'state +ready'
healthy
has_own_files
is_mounted /dev/vdb1 c
[[ $(layout ab) == "$before" ]]

say 'only a disk that is not in use is wiped, and only with a confirmation'
plug used D
eventually 120 prints '^cp-1 +sda +1.0 GiB +D +naa.5000c50000000044 ' ctl disks -n cp-1
refuses 'is the system disk' ctl wipe disk system-1 -n cp-1 --yes
refuses 'mounted or in use' ctl wipe disk vda -n cp-1 --yes
refuses 'exactly one node' ctl wipe disk sda --yes
eventually 60 refuses 'which has /dev/sda1 other ext4.*needs a confirmation' ctl wipe disk sda -n cp-1
prints other layout used
ctl wipe disk D -n cp-1 --yes
cmp -n $((2 << 20)) used.disk /dev/zero
prints 'wipe-disk.*/dev/sda .*D' ctl audit

say "the cluster's list adds that disk and a partition, in another order"
id=$(ctl disks -n cp-1 -o json | jq -er '.disks[] | select(.name == "sda").idPath')
d="{device: $id, partitions: [{mountpoint: /var/mnt/d}]}"
ctl config patch --yes -p "machine: {disks: [{device: /dev/vda, partitions: [{mountpoint: /var/mnt/e, size: 32MiB}, $b, $a]}, $c, $d]}"
eventually 300 is_mounted /dev/sda1 d
is_mounted /dev/vda3 e
[[ $(layout ab) == "${before%]},"* ]]

say 'one disk is in another bay, a spare is in its place, and two are missing'
power_off 1
forget_console 1
bays c spare
power_on 1 "${bays[@]}"
shows 1 'state +ready'
eventually 120 is_mounted /dev/vda1 c
prints '^tmpfs /var/mnt/a tmpfs ro' ctl read /proc/1/mounts -n cp-1
names_disk() { { ctl "${@:2}" 2>&1 || true; } | grep -- "the disk of /var/mnt/$1, .* is missing"; }
eventually 120 names_disk e config status
names_disk . health

say 'a late disk is mounted without a reboot, and a new one with the name of a missing one only after a wipe'
plug new D
eventually 120 prints ' sda ' ctl disks -n cp-1
plug ab A
eventually 300 has_own_files
is_untouched new
ctl wipe disk D -n cp-1 --yes
eventually 300 is_mounted /dev/sda1 d
is_untouched spare

say 'a new node on this machine finds the data, behind the spare'
power_off 1
forget_console 1
# A context that has met its cluster writes media that only join it.
rm 1.disk 1.vars && MUSTER_CONFIG=$PWD/none make_disk 1 disks.yaml
bays spare ab c
power_on 1 "${bays[@]}"
shows 1 'state +(ready|machine.disks)'
power_off 1
# ext4 counts its mounts.
for at in 1 65; do prints 'Mount count: +3$' dumpe2fs -h "ab.disk?offset=$((at << 20))"; done
is_untouched spare
