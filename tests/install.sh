#!/usr/bin/env bash
# Builds the packages, and installs the .deb with the commands of docs/guide/install.md. Needs root and a build.
#
#   tests/install.sh [PART]...
#
#   formats    the other formats hold the same files, and checksums and signatures verify
#   cluster    three control-plane nodes, a worker and bad input, in Docker containers with systemd
#   hosts      hardened machines, with the .rpm and the tarball: mounts, links, proxy, firewalls, replacement, purge
#   vm         one node on an emulated machine with cgroup v2: package upgrade, reboot, uninstall
#
# No machine has a route out.
set -euo pipefail
cd "$(dirname "$0")/.."
# shellcheck source=tests/common.sh
. tests/common.sh
# shellcheck source=tests/vm.sh
. tests/vm.sh
# shellcheck source=tests/install/cluster.sh
. tests/install/cluster.sh
# shellcheck source=tests/install/hosts.sh
. tests/install/hosts.sh
export MUSTER_BIN=${MUSTER_BIN:-target/debug}
(($#)) || set -- formats cluster hosts vm
need_root
[[ -e target/kubernetes/components.json ]] || deploy/kubernetes/prepare.sh

work=$(mktemp -d)
trap 'remove_containers; rm -rf "$work"' EXIT
dist=$work/dist formats=deb,cli
[[ " $* " != *' '@(formats|hosts)' '* ]] || formats+=,rpm,tar,release
(umask 077 && deploy/package.sh --fast --formats "$formats" --components target/kubernetes --out "$dist" --key "$work/key")
# The dependencies of the package, because no machine reaches a mirror.
debian_base iptables nftables conntrack kmod procps

# Prints the commands under the install page's heading with this number. Each step has two at most.
page_step() {
  local commands
  commands=$(sed -n "/^### $1\. /,/^#/s/^    //p" docs/guide/install.md)
  [[ $commands && $(wc -l <<<"$commands") -le 2 ]] || { echo "step $1 of the page has no or too many commands" >&2; exit 1; }
  echo "$commands"
}
page_init=$(page_step 1) page_node=$(page_step 2) page_connect=$(page_step 3)

part_formats() {
  deploy/prerequisites.sh cpio man-db
  mkdir -p "$work"/{deb,rpm,tar/usr}
  (cd "$dist" && sha256sum --quiet --check SHA256SUMS && minisign -V -q -p release.pub -m SHA256SUMS)
  [[ ! $(find "$dist" -type f ! -perm -444) ]]
  dpkg-deb -x "$dist"/*.deb "$work/deb"
  rpm2cpio "$dist"/*.rpm | cpio --quiet -idm -D "$work/rpm"
  tar -C "$work/tar/usr" -xf "$dist"/muster-*.tar.gz
  diff -r "$work/rpm" "$work/tar"
  # Debian has another directory for the completions of zsh.
  diff -r --exclude=zsh "$work/deb" "$work/tar"
  local usr=$work/deb/usr
  "$usr/bin/musterctl" release verify "$dist"/*.release --key "$(tail -n 1 "$dist/release.pub")"
  [[ $(man -M "$usr/share/man" musterd-install) == *--replace-binaries* ]]
  [[ $(man -M "$usr/share/man" musterctl-token-create) == *--node-config* ]]
  jq -e '[.components[].name] | index("rustls") and index("etcd") and (index("proptest") | not)' "$dist"/*.cdx.json
  ls "$usr"/share/doc/muster/licenses/{crates/rustls-*,components}/* >/dev/null
  rm -r "${work:?}"/{deb,rpm,tar}
}

part_vm() {
  local root=$work/root next=$work/next file
  mkdir -p "$root" "$next"
  tar -xf "$base" -C "$root"
  printf '%s\n' 'APT::Get::Assume-Yes "true";' 'quiet "1";' >"$root/etc/apt/apt.conf.d/unattended"
  : >"$root/etc/apt/sources.list"
  ln "$dist"/*.deb "$root/root"
  # Emulated, the checksums of its files take minutes. So apt-get only configures it; the containers unpack it too.
  dpkg --root "$root" --log /dev/null --unpack "$dist"/*.deb >/dev/null
  install "$dist"/musterctl-linux-* "$root/usr/local/bin/musterctl"
  install -D -m 0644 -t "$root/usr/lib/muster/images" target/kubernetes/images/busybox.tar
  # In the next version of the package no program of a node works, so any use of one shows.
  dpkg-deb --control "$dist"/*.deb "$next/DEBIAN"
  sed -i 's/^Version: .*/Version: 999/' "$next/DEBIAN/control"
  for file in bin/{musterd,muster-init} $(jq -r '"lib/muster/" + .[].files[]' target/kubernetes/components.json); do
    install -D /bin/false "$next/usr/$file"
  done
  dpkg-deb -Znone --build "$next" "$root/root/next.deb" >/dev/null
  { declare -p page_init page_node page_connect && cat tests/install/guest.sh; } >"$work/test"
  choose_processor
  run_vm "$root" "$work/test" "${steady_clock[@]}"
}

for part; do step "$part" "part_$part"; done
