# shellcheck shell=bash
# shellcheck disable=SC2154 # variables of os.sh
# The part `install` of tests/os.sh.

start_network
musterctl init lab --control-planes 1
# The stick fits the selector too, and `wipe` would allow it.
sed -i 's/^machine:/&\n  install: {wipe: true, diskSelector: {size: ">= 8GB"}}/' lab/node.yaml
musterctl os image --config lab/node.yaml --from "$(built first iso)" -o lab.iso
medium=$(stat -c %s lab.iso) && before=$(sha256sum <lab.iso)
truncate -s 8G 1.disk lab.iso
stick=(-device qemu-xhci -drive 'if=none,id=stick,format=raw,file=lab.iso' -device 'usb-storage,drive=stick,bootindex=0')

say 'a power cut during the installation leaves no node'
power_on 1 "${stick[@]}"
shows 1 'installs itself on /dev/vda'
is_written() { (($(stat -c %b 1.disk) > 20000)); }
promptly 600 is_written
cut_power 1
refuses 'does not contain a recognized partition table' sfdisk --dump 1.disk

say 'the next boot installs, and only the installed system founds the cluster'
forget_console 1
power_on 1 "${stick[@]}"
shows 1 'state +ready'
[[ $(console 1 | grep -a '^Muster OS\|state  ' | grep -aB 1 'state *\(ready\|has joined\)' | grep -ac '(live)') == 0 ]]
healthy
[[ $(head -c "$medium" lab.iso | sha256sum) == "$before" ]]
id=$(ctl members -o json | jq -er '.members[0].id')

say 'the stick boots again, and another disk takes the name /dev/vda: the node stays'
power_off 1
forget_console 1
truncate -s 8G other.disk
rm 1.vars
power_on 1 "${stick[@]}" -drive 'if=none,id=other,format=raw,file=other.disk' -device virtio-blk-pci,drive=other
shows 1 'starts the node on /dev/vdb'
shows 1 'state +ready'
healthy
[[ $(ctl members -o json | jq -er '.members[0].id') == "$id" && $(stat -c %b other.disk) == 0 ]]

say 'a medium names the node of another cluster, and asks to be removed if the firmware keeps starting it'
power_off 1
MUSTER_CONFIG=$work/other musterctl init other --control-planes 1
musterctl os image --config other/node.yaml --from "$(built first iso)" -o other.iso
forget_console 1
rm 1.vars
power_on 1 -drive 'if=none,id=cd,media=cdrom,format=raw,file=other.iso' -device ide-cd,drive=cd,bootindex=0
shows 1 'has a node of another cluster, lab, on /dev/vda'
cut_power 1
# Without its variables, the firmware has no BootNext.
for _ in 1 2; do
  forget_console 1
  rm 1.vars
  power_on 1 "${stick[@]}" -no-reboot
  eventually 1200 test ! -e 1.pid
done
rm 1.vars
power_on 1 "${stick[@]}"
shows 1 'remove the medium'
cut_power 1
power_on 1
shows 1 'state +ready'
[[ $(seed_of 1 | jq .handOvers) == 0 ]]

say 'a fenced node stops, gives its data only for key and code, and is unblocked'
power_off 1
start=$(($(sfdisk --json 1.disk | jq '.partitiontable.partitions[7].start') * 512))
debugfs -w -R 'write /dev/null /lib/muster/fenced' "1.disk?offset=$start"
forget_console 1
power_on 1
shows 1 'has stopped'
eventually 60 refuses 'needs both' musterctl os backup 10.99.0.11 etcd.db
code_of 1 | musterctl os backup 10.99.0.11 etcd.db --code
prints totalKey etcdctl snapshot status etcd.db -w json
musterctl os unblock 10.99.0.11 --yes
shows 1 'state +ready'
eventually 120 prints 'os-maintenance +backup on cp-1, from 10.99.0.1 with the code' ctl audit

say 'a new admin, only from a rescue medium that names the key, and with the code of the console'
key=$(musterctl operator keygen new.key)
musterctl os image --from "$(built first iso)" -o ordinary.iso
musterctl os image --from "$(built first iso)" --rescue "$key" -o rescue.iso
from_cd() {
  cut_power 1
  forget_console 1
  rm 1.vars
  power_on 1 -drive "if=none,id=cd,media=cdrom,format=raw,file=$1" -device ide-cd,drive=cd,bootindex=0
  shows 1 'has a node on /dev/vda'
}
recover() { code_of 1 | musterctl os recover-admin 10.99.0.11 --public-key "$1" --code; }
from_cd ordinary.iso
eventually 60 refuses 'no rescue medium' recover "$key"
from_cd rescue.iso
eventually 60 refuses 'takes no key' musterctl os recover-admin 10.99.0.11 --public-key "$key" --insecure
refuses 'no rescue medium' recover "$(musterctl operator keygen thief.key)"
recover "$key"
shows 1 'has consented'
eventually 120 prints 'recovered-admin' ctl operator list
