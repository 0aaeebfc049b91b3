# shellcheck shell=bash
# shellcheck disable=SC2154 # variables of os.sh
# The part `readme` of tests/os.sh.

start_network
say 'the default ISO on three machines whose clocks differ; node.yaml is not edited'
musterctl init prod
musterctl os image --config prod/node.yaml --from "$(built default iso)" -o prod.iso
# Arguments: N, the medium, the seconds by which its clock is wrong.
boot_medium() {
  truncate -s 10G "$1.disk"
  memory=2048 power_on "$1" -rtc "base=$(date -u -d "$3 seconds" +%FT%T)" \
    -drive "if=none,id=cd,media=cdrom,readonly=on,format=raw,file=$2" -device ide-cd,drive=cd,bootindex=0
}
boot_medium 1 prod.iso 0
boot_medium 2 prod.iso +7
boot_medium 3 prod.iso -95
for n in 1 2 3; do shows $n 'state +ready'; done
healthy --members 3

say 'a worker from its own medium'
ctl os image --config prod/node.yaml --worker --from "$(built default iso)" -o worker.iso
boot_medium 4 worker.iso +3600
shows 4 'state +ready'
healthy --members 4

say 'all nodes are upgraded, the control plane one at a time'
for n in 1 2 3 4; do monitor $n 'eject -f cd' >/dev/null; done
watch_overlaps
ctl upgrade --image "$(built second release)" --sign --yes --settle 5s --deadline 20m
expect_no_overlap
for name in $(ctl members -o json | jq -er '.members[].name'); do runs "$name" 2; done
healthy --members 4
