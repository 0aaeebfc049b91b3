# shellcheck shell=bash
# shellcheck disable=SC2154 # variables of os.sh
# The part `released` of tests/os.sh. The last release's own musterctl makes the media.

start_network
# Arguments: the machine's number, the released image, the new one, options of `init`.
upgrades_and_falls_back() (
  n=$1
  export MUSTER_CONFIG=$work/contexts-$n
  released() { "$images/released-programs/musterctl" --timeout 3m "$@"; }
  released init "lab$n" --control-planes 1 --endpoint "10.99.0.1$n" "${@:4}"
  sed -i 's|^machine:|&\n  disks: [{device: /dev/vda, partitions: [{mountpoint: /var/mnt/a, size: 100MiB}, {mountpoint: /var/mnt/b}]}]|' "lab$n/node.yaml"
  released os image --config "lab$n/node.yaml" --from "$(built "$2" iso)" -o "$n.iso"
  truncate -s 8G "$n.disk" && truncate -s 1G "$n.data"
  data=(-drive "if=none,id=data,format=raw,file=$n.data" -device "virtio-blk-pci,drive=data,serial=data")
  power_on "$n" "${data[@]}" -drive "if=none,id=cd,media=cdrom,format=raw,file=$n.iso" -device ide-cd,drive=cd,bootindex=0
  shows "$n" 'state +ready'
  eventually 600 released health
  name=$(released members -o json | jq -er '.members[0].name')
  released etcd client-config --out "etcd$n" --ttl 3h >/dev/null
  # shellcheck source=/dev/null
  . "etcd$n/etcdctl.env"
  eventually 60 etcdctl put written before
  power_off "$n"
  for number in 1 2; do
    echo "partition $number" >"file$n"
    debugfs -w -R "write file$n file" "$n.data?offset=$(sfdisk --json "$n.data" | jq ".partitiontable.partitions[$number - 1].start * 512")"
  done
  forget_console "$n"
  power_on "$n" "${data[@]}"
  shows "$n" 'state +ready'
  has_its_data() {
    eventually 600 ctl health
    runs "$name" "$1"
    eventually 120 prints '^before$' etcdctl get written
    prints '^partition 1$' ctl read /var/mnt/a/file -n "$name"
    prints '^partition 2$' ctl read /var/mnt/b/file -n "$name"
  }
  upgrade=(upgrade --image "$(built "$3" release)" --sign --allow-outage --settle 5s --deadline 20m)
  ctl "${upgrade[@]}"
  has_its_data 2
  ctl rollback --allow-outage --watch --settle 5s --deadline 20m
  has_its_data 1
  cut_power "$n"
)

say 'a plain disk of the last release, with a data disk, upgrades with all its data and falls back'
upgrades_and_falls_back 1 released second
say 'so does an encrypted one'
mkdir 2.tpm
upgrades_and_falls_back 2 released-signed signed-second --encrypt
