# shellcheck shell=bash
# shellcheck disable=SC2154 # variables of os.sh
# The part `kubernetes` of tests/os.sh.

# shellcheck source=tests/os/protection.sh
. "$repository/tests/os/protection.sh"
PATH=$repository/target/kubernetes:$PATH
start_network
cut_power dnsmasq
mkdir export
cat >ganesha.conf <<TEXT
NFS_CORE_PARAM { Protocols = 4; Bind_addr = 10.99.0.1; Enable_NLM = false; Enable_RQUOTA = false; Enable_UDP = false; }
NFSv4 { Graceless = true; RecoveryRoot = "$work/recovery"; Only_Numeric_Owners = true; Lease_Lifetime = 120; }
NFS_KRB5 { Active_krb5 = false; }
EXPORT { Export_Id = 1; Path = "$work/export"; Pseudo = /shared; Access_Type = RW; Squash = None; SecType = sys; FSAL { Name = VFS; } }
TEXT
ganesha.nfsd -f "$work/ganesha.conf" -L "$work/ganesha.log" -p "$work/ganesha.pid"

say 'an encrypted node, with a config drive and without DHCP'
musterctl init lab --control-planes 1 --kubernetes --encrypt --static 10.99.0.21
# The usual one has the addresses of this network.
sed -i 's|^cluster:|&\n  network: {serviceSubnet: 10.112.0.0/16}|' lab/node.yaml
mkdir -p volume/openstack/latest
echo '{"uuid": "83679162-1378"}' >volume/openstack/latest/meta_data.json
cat - <(sed '1,/^machine:/d' lab/node.yaml) >volume/openstack/latest/user_data <<'YAML'
machine:
  network:
    hostname: cp-1
    interfaces: [{deviceSelector: {driver: virtio_net}, addresses: [10.99.0.21/24], routes: [{gateway: 10.99.0.1}], mtu: 1400}]
  disks: [{device: /dev/disk/by-id/virtio-data, partitions: [{mountpoint: /var/mnt/data, filesystem: xfs}]}]
YAML
xorriso -report_about SORRY -as mkisofs -V config-2 -J -R -o volume.iso volume 2>/dev/null
musterctl os image --platform openstack --metadata-url http://10.99.0.1:8080 --from "$(built full raw)" -o 1.disk
truncate -s 16G 1.disk && truncate -s 1G data.disk && mkdir 1.tpm
memory=4096 power_on 1 "${steady_clock[@]}" -cdrom volume.iso \
  -drive 'if=none,id=data,format=raw,file=data.disk' -device virtio-blk-pci,drive=data,serial=data
shows 1 'state +ready'
healthy
ctl kubeconfig
eventually 600 kubectl wait --for=condition=Ready node/cp-1
prints 'Muster OS' kubectl get node -o wide
prints '^openstack:///83679162-1378$' kubectl get node cp-1 -o 'jsonpath={.spec.providerID}'
prints '^524288$' ctl read /proc/sys/net/netfilter/nf_conntrack_max -n cp-1

say 'a pod behind a Service writes to NFS and to the encrypted disk'
ctl image import "$repository/target/kubernetes/images/busybox.tar"
kubectl label namespace default pod-security.kubernetes.io/enforce=privileged
pod() {
  kubectl run "$1" --image=muster.internal/busybox:1 --restart=Never --override-type=strategic --overrides='{"spec": {
    "tolerations": [{"operator": "Exists"}], "terminationGracePeriodSeconds": 1,
    "securityContext": {"appArmorProfile": {"type": "RuntimeDefault"}},
    "volumes": [{"name": "data", "hostPath": {"path": "/var/mnt/data"}}, {"name": "zone", "hostPath": {"path": "/etc/localtime", "type": "File"}},
      {"name": "shared", "nfs": {"server": "10.99.0.1", "path": "/shared"}}],
    "containers": [{"name": "'"$1"'", "volumeMounts": [{"name": "data", "mountPath": "/data"}, {"name": "zone", "mountPath": "/etc/localtime"},
      {"name": "shared", "mountPath": "/shared"}]}]}}' -- sh -c "$2"
}
# Succeeds if a new pod with this name finds both files.
finds_data() {
  # shellcheck disable=SC2016 # the pod's shell expands it
  eventually 300 pod "$1" 'echo $(cat /data/index.html /shared/file)'
  eventually 900 prints '^on-the-disk on-the-server$' kubectl logs "$1"
}
eventually 300 pod web 'echo on-the-disk >/data/index.html && echo on-the-server >/shared/file && sync && exec httpd -f -h /data'
kubectl expose pod web --port 80
pod client 'until wget -qO- http://web; do sleep 2; done'
eventually 900 prints '^on-the-disk$' kubectl logs client
[[ $(<export/file) == on-the-server ]]
prints '^/dev/mapper/muster-data-.* /var/mnt/data xfs' ctl read /proc/1/mounts -n cp-1
[[ $(found_on data on-the-disk muster-data) == muster-data ]]
kubectl delete pod web client --wait=false

say 'another recovery key opens the data disk, and its passphrase is not that of the state'
public=$(musterctl os recovery-key other.key)
sed "s/recoveryKeys: .*/recoveryKeys: [$public]/" volume/openstack/latest/user_data >changed.yaml
opens_data() {
  data_header data 1 | jq -r '.tokens."8".envelope' | base64 -d | age -d -i "$1" | jq -j .passphrase >data.key
  cryptsetup open --test-passphrase --key-file data.key data-header
}
opens_data lab/recovery.key
[[ $(passphrase 1) != "$(<data.key)" ]]
ctl os config --file changed.yaml -n cp-1 --yes
opens_data other.key

say 'a release of Kubernetes alone needs no reboot'
booted=$(boot_id cp-1)
mkdir alone && cp "$repository"/target/kubernetes/{kube-{apiserver,controller-manager,scheduler,proxy},kubelet,etcd} alone
musterctl release build alone alone.release
ctl upgrade --image alone.release --sign --allow-outage --settle 5s --deadline 20m
[[ $(boot_id cp-1) == "$booted" ]]
kubelets() { ctl processes -n cp-1 -o json | jq -r '.processes[].command | select(test("^[^ ]*/kubelet( |$)"))'; }
prints '^/run/muster/release/kubelet' kubelets

say 'after an upgrade of the OS, a pod finds its data'
ctl upgrade --image "$(built full-second release)" --sign --allow-outage --settle 5s --deadline 20m
runs cp-1 2
healthy
finds_data upgraded

say 'without that disk kubelet does not start, and etcd does; the disk is used when it appears'
power_off 1
forget_console 1
memory=4096 power_on 1 "${steady_clock[@]}" -device virtio-scsi-pci,id=hba
eventually 900 prints kube-apiserver ctl processes -n cp-1
eventually 600 refuses 'kubelet.*/var/mnt/data' ctl health
[[ ! $(kubelets) ]]
monitor 1 "drive_add 0 if=none,id=data,format=raw,file=$PWD/data.disk" >/dev/null
monitor 1 'device_add scsi-hd,bus=hba.0,drive=data' >/dev/null
healthy
finds_data late
