#!/usr/bin/env bash
# Writes vmlinuz, initrd and disk.qcow2 of a machine that runs only musterd and etcd. The disk is its state directory.
#
#   guest.sh DIRECTORY MUSTERD NODE_YAML NAME ADDRESS
set -euo pipefail
PATH=$PATH:/usr/sbin:/sbin
kernel=$(realpath -m "$(dirname "$0")/../../../../target/guest-kernel")
[[ -d $kernel ]] || { echo "guest.sh: $kernel is missing: run tests/run.sh memory-snapshot" >&2; exit 1; }
musterd=$(realpath "$2") config=$(realpath "$3") name=$4 address=$5
cd "$1"

mkdir -p root/{bin,dev,proc,sys,run,tmp,modules,etc/muster,var/lib/muster}
cp /bin/busybox "$(command -v etcd)" "$(command -v etcdctl)" root/bin
strip -o root/bin/musterd "$musterd"
ldd root/bin/{musterd,etcd,etcdctl} | grep -Po '\s\K/\S+' | sort -u | xargs cp --parents -t root
install -m 0600 "$config" root/etc/muster/node.yaml
modules=$(modprobe -d "$kernel" -S "$(ls "$kernel/lib/modules")" --show-depends -a virtio_{pci,blk,net,rng} ext4 |
  awk '$1 == "insmod" && !seen[$2]++ { print $2 }')
xargs cp -t root/modules <<<"$modules"
xargs -n 1 basename <<<"$modules" >root/modules/order

install /dev/stdin root/init <<GUEST
#!/bin/busybox sh
set -e
/bin/busybox --install -s /bin
export PATH=/bin
mount -t proc proc /proc
mount -t sysfs sysfs /sys
mount -t devtmpfs devtmpfs /dev
for module in \$(cat /modules/order); do insmod /modules/\$module; done
mount -t ext4 /dev/vda /var/lib/muster
chmod 0700 /var/lib/muster
hostname $name
ip link set lo up
ip link set eth0 up
ip address add $address/24 dev eth0
ip route add default dev eth0
# The rule of musterd.service.
while :; do
  musterd --config /etc/muster/node.yaml || [ \$? != 78 ] || sleep 1d
  sleep 2
done
GUEST

(cd root && find . | busybox cpio -o -H newc 2>/dev/null) >initrd
cp "$kernel"/boot/vmlinuz-* vmlinuz
mkfs.ext4 -q disk.raw 1G
qemu-img convert -O qcow2 disk.raw disk.qcow2
rm -r root disk.raw
