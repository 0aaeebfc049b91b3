#!/usr/bin/env bash
# Installs a node without Kubernetes, so in the sandbox of its service, on a virtual Debian machine. Upgrades a package with the
# driver for apt and a real reboot. The machine has no network. Needs root and a build; soak.sh runs it.
set -euo pipefail
cd "$(dirname "$0")/.."
bin=${MUSTER_BIN:-target/debug}
# shellcheck source=tests/vm.sh
. tests/vm.sh
deploy/prerequisites.sh binutils
debian_base etcd-server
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

ln -sf /dev/null "$root/etc/systemd/system/etcd.service"
install -s "$bin"/{musterd,musterctl,muster-init} "$root/usr/local/bin/"
install -D deploy/drivers/apt "$root/etc/muster/driver"
cat >"$work/test" <<'GUEST'
if [ ! -d lab ]; then
  musterctl init lab --control-planes 1 --no-mdns --static 10.0.0.11
  sed -i 's|^machine:.*|&\n  audit: {file: /var/log/muster/audit.jsonl}|' lab/node.yaml
  musterd install --config lab/node.yaml
  musterctl health --wait
  musterctl config patch -p 'machine: {sysctls: {vm.swappiness: 7}, files: [{path: /etc/motd, content: managed}]}'
  for command in dmesg processes disks df mounts netstat routes time 'ping 10.0.0.11'; do
    musterctl $command >/dev/null
  done
  musterctl upgrade --os latest --allow-outage --settle 1s --deadline 15m
else
  musterctl health --wait
  musterctl rollout status --watch
  [ "$(dpkg-query -W -f '${Version}' sample) $(cat /proc/sys/vm/swappiness) $(cat /etc/motd)" = '2 7 managed' ]
  grep -q disrupt-node /var/log/muster/audit.jsonl
  pass
fi
GUEST
choose_processor
run_vm "$root" "$work/test"
