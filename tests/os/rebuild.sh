# shellcheck shell=bash
# shellcheck disable=SC2154 # variables of os.sh and vm.sh
# The part `rebuild` of tests/os.sh.

PATH=$repository/target/kubernetes:$PATH
start_network

# Starts machine N from a node.yaml, with an empty system disk and an empty data disk: N, node.yaml.
start_blank() {
  musterctl os image --config "$2" --from "$(built rebuild raw)" -o "$1.disk"
  truncate -s 16G "$1.disk" && truncate -s 1G "$1.data"
  memory=4096 power_on "$1" "${steady_clock[@]}" \
    -drive "if=none,id=data,format=raw,file=$1.data" -device virtio-blk-pci,drive=data,serial=data
}

say 'a cluster with a Secret, a static address, a data disk and a kernel module takes a backup'
musterctl init lab --control-planes 1 --kubernetes
# The usual one has the addresses of this network.
sed -i 's|^cluster:|&\n  network: {serviceSubnet: 10.112.0.0/16}|' lab/node.yaml
start_blank 1 lab/node.yaml
shows 1 'state +ready'
eventually 600 ctl kubeconfig
eventually 600 kubectl create secret generic kept --from-literal word=survivor
cat >settings.yaml <<'YAML'
machine:
  nodeLabels: {rebuilt: "yes"}
  network: {interfaces: [{deviceSelector: {driver: virtio_net}, dhcp: true, addresses: [10.99.0.21/24], mtu: 1400}]}
  kernel: {modules: [{name: nbd}]}
  disks: [{device: /dev/disk/by-id/virtio-data, partitions: [{mountpoint: /var/mnt/data}]}]
YAML
ctl config apply -f settings.yaml --yes --wait
ctl backup lab.backup

say 'the machine is lost, and of its directory only the key is left'
cut_power 1
mv lab/backup.key . && rm -r lab 1.disk 1.data

say 'two commands rebuild it on another machine, with another name and address'
musterctl init --from-backup lab.backup --identity backup.key
grep -q 10.112.0.0/16 lab-2/node.yaml
start_blank 2 lab-2/node.yaml
! grep -qF "$(tail -n 1 backup.key)" lab-2/node.yaml <(seed_of 2) || fail 'the key has left its file'
musterctl --timeout 30m restore --yes

say 'the machine has its settings, without a third command'
node=$(ctl members -o json | jq -r '.members[0].name')
prints '^nbd ' ctl read /proc/modules -n "$node"
ctl members -e 10.99.0.21
prints ' /var/mnt/data ext4' ctl read /proc/1/mounts -n "$node"
healthy

say 'the old context finds the cluster, and the old kubeconfig reads the Secret'
eventually 300 prints "$node" ctl --context lab members
cmp "$MUSTER_CONFIG"/contexts/{lab,lab-2}/authorities.pem
k() { kubectl --server https://10.99.0.12:6443 "$@"; }
eventually 300 prints "^$(printf survivor | base64)$" k get secret kept -o 'jsonpath={.data.word}'
eventually 600 prints "^$node=yes$" k get nodes -o 'jsonpath={range .items[*]}{.metadata.name}={.metadata.labels.rebuilt}{end}'

say 'the old key opens its next backup'
ctl backup again.backup
musterctl backup verify again.backup --identity backup.key
