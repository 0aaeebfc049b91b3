# shellcheck shell=bash
# The part `kubernetes` of tests/os.sh.

# shellcheck disable=SC2154 # of os.sh
PATH=$repository/target/kubernetes:$PATH
start_network
cut_power dnsmasq

say 'the image as it was built, with a configuration volume and without DHCP'
musterctl init lab --control-planes 1 --kubernetes --static 10.99.0.21
# The usual one has the addresses of this network.
sed -i 's|^cluster:|&\n  network: {serviceSubnet: 10.112.0.0/16}|' lab/node.yaml
mkdir volume
cat - <(sed '1,/^machine:/d' lab/node.yaml) >volume/user-data <<'YAML'
machine:
  network:
    hostname: cp-1
    interfaces: [{deviceSelector: {driver: virtio_net}, addresses: [10.99.0.21/24], routes: [{gateway: 10.99.0.1}], mtu: 1400}]
  disks: [{device: /dev/disk/by-id/virtio-data, partitions: [{mountpoint: /var/mnt/data}]}]
YAML
xorriso -report_about SORRY -as mkisofs -V cidata -J -R -o volume.iso volume 2>/dev/null
cp --sparse=always "$(built full raw)" 1.disk
truncate -s 16G 1.disk && truncate -s 1G data.disk
memory=4096 power_on 1 -icount shift=1,sleep=on -rtc clock=vm -cdrom volume.iso \
  -drive 'if=none,id=data,format=raw,file=data.disk' -device virtio-blk-pci,drive=data,serial=data
shows 1 'state +ready'
healthy
ctl kubeconfig
eventually 600 kubectl wait --for=condition=Ready node/cp-1
prints 'Muster OS' kubectl get node -o wide

say 'a pod behind a Service, with a volume on the further disk'
ctl image import "$repository/target/kubernetes/images/busybox.tar"
kubectl label namespace default pod-security.kubernetes.io/enforce=privileged
pod() {
  kubectl run "$1" --image=muster.internal/busybox:1 --restart=Never --override-type=strategic --overrides='{"spec": {
    "tolerations": [{"operator": "Exists"}], "volumes": [{"name": "data", "hostPath": {"path": "/var/mnt/data"}}],
    "containers": [{"name": "'"$1"'", "volumeMounts": [{"name": "data", "mountPath": "/data"}]}]}}' -- sh -c "$2"
}
eventually 300 pod web 'echo hello >/data/index.html && exec httpd -f -h /data'
kubectl expose pod web --port 80
pod client 'until wget -qO- http://web; do sleep 2; done'
eventually 900 prints '^hello$' kubectl logs client
prints '/dev/vd.1 /var/mnt/data ext4' ctl read /proc/1/mounts -n cp-1

say 'without that disk kubelet does not start, and etcd does; the disk is used when it appears'
power_off 1
forget_console 1
memory=4096 power_on 1 -icount shift=1,sleep=on -rtc clock=vm -device virtio-scsi-pci,id=hba
eventually 900 prints kube-apiserver ctl processes -n cp-1
eventually 600 refuses 'kubelet.*/var/mnt/data' ctl health
[[ $(ctl processes -n cp-1 -o json | jq '[.processes[].command | select(test("^[^ ]*/kubelet( |$)"))] | length') == 0 ]]
monitor 1 "drive_add 0 if=none,id=data,format=raw,file=$PWD/data.disk" >/dev/null
monitor 1 'device_add scsi-hd,bus=hba.0,drive=data' >/dev/null
healthy
eventually 300 pod reader 'cat /data/index.html'
eventually 900 prints '^hello$' kubectl logs reader
