#!/usr/bin/env bash
# Installs Muster as the guide says on a virtual Debian machine with systemd, and upgrades a package with the driver for
# apt and a real reboot. The machine is emulated and has no network. Needs root and a build; soak.sh runs it.
set -euo pipefail
cd "$(dirname "$0")/.."
bin=${MUSTER_BIN:-target/debug}
deploy/prerequisites.sh mmdebstrap qemu-system-x86 e2fsprogs binutils
base=target/debian.tar
if [[ ! -f $base ]]; then
  mmdebstrap --quiet --variant=apt --format=tar --skip=output/dev \
    --include=systemd-sysv,udev,dbus,linux-image-cloud-amd64,etcd-server,iproute2 bookworm "$base.new"
  mv "$base.new" "$base"
fi
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
root=$work/root
mkdir -p "$root"/{dev,repository} "$work/package/DEBIAN"
tar -xf "$base" -C "$root"

# Version 1 of a package is installed, and the only repository has version 2.
for version in 1 2; do
  printf 'Package: sample\nVersion: %s\nArchitecture: all\nMaintainer: none\nDescription: sample\n' $version \
    >"$work/package/DEBIAN/control"
  dpkg-deb --build "$work/package" "$root/repository/$version.deb" >/dev/null
done
dpkg --root "$root" --install "$root/repository/1.deb" >/dev/null
{
  cat "$work/package/DEBIAN/control"
  printf 'Filename: ./2.deb\nSize: %s\nSHA256: %.64s\n' \
    "$(stat -c %s "$root/repository/2.deb")" "$(sha256sum "$root/repository/2.deb")"
} >"$root/repository/Packages"
echo 'deb [trusted=yes] file:/repository ./' >"$root/etc/apt/sources.list"

echo cp-1 >"$root/etc/hostname"
ln -sf /dev/null "$root/etc/systemd/system/etcd.service"
install -s "$bin"/{musterd,musterctl,muster-init} "$root/usr/local/bin/"
install -m 0644 deploy/musterd.service "$root/etc/systemd/system/"
install -m 0644 deploy/muster.sysctl.conf "$root/etc/sysctl.d/50-muster.conf"
install -D deploy/drivers/apt "$root/etc/muster/driver"
install /dev/stdin "$root/etc/rc.local" <<'GUEST'
#!/bin/sh
# Runs at each boot.
[ "$1" = test ] || exec systemd-run --no-block --setenv HOME=/root /etc/rc.local test
exec >/dev/ttyS1 2>&1
set -eux
trap '[ $? = 0 ] || { journalctl --no-pager -n 40 -u musterd; systemctl poweroff -ff; }' EXIT
ip link add eth0 type veth peer name peer0
ip address add 192.0.2.1/24 dev eth0
ip link set peer0 up && ip link set eth0 up
cd /root
if [ ! -d lab ]; then
  musterctl init lab --control-planes 1 --no-mdns --static 192.0.2.1
  sed -i 's|^machine:.*|&\n  audit: {file: /var/log/muster/audit.jsonl}|' lab/node.yaml
  install -m 0600 lab/node.yaml /etc/muster/node.yaml
  musterd --check
  systemctl enable --now musterd
  musterctl health --wait
  musterctl config patch -p 'machine: {sysctls: {vm.swappiness: 7}, files: [{path: /etc/motd, content: managed}]}'
  for command in dmesg processes disks df mounts netstat routes time 'ping 192.0.2.1'; do
    musterctl $command >/dev/null
  done
  musterctl upgrade --os latest --allow-outage --settle 1s --deadline 15m
else
  musterctl health --wait
  musterctl rollout status --watch
  [ "$(dpkg-query -W -f '${Version}' sample) $(cat /proc/sys/vm/swappiness) $(cat /etc/motd)" = '2 7 managed' ]
  grep -q disrupt-node /var/log/muster/audit.jsonl
  echo PASSED
  systemctl poweroff -ff
fi
GUEST
mkfs.ext4 -q -d "$root" "$work/disk" 4G
timeout 20m qemu-system-x86_64 -cpu max -m 2G -nodefaults -display none -serial null -serial stdio \
  -kernel "$root/vmlinuz" -initrd "$root/initrd.img" -append 'root=/dev/vda rw quiet console=ttyS0' \
  -drive "file=$work/disk,format=raw,if=virtio,cache=unsafe" </dev/null | tee "$work/output"
grep -q '^PASSED' "$work/output"
