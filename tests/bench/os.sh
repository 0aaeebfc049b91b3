#!/usr/bin/env bash
# `tests/bench.sh os`: the time from power-on to `musterctl health`, and the memory in use. Muster OS and Debian with
# the package take turns on the same emulated machine, with the same programs; Muster OS also with Secure Boot and
# encryption. `protection` leaves Debian out. MUSTER_OS_IMAGES: as in tests/os.sh.
set -euo pipefail
cd "$(dirname "$0")/../.."
# shellcheck source=tests/common.sh
. tests/common.sh
repository=$PWD
export PATH=$repository/target/emulation:$PATH MUSTER_EMULATION=1

if [[ ${1-} != --inside ]]; then
  # shellcheck source=tests/vm.sh
  . tests/vm.sh
  # shellcheck source=tests/os/images.sh
  . tests/os/images.sh
  work=$(mktemp -d)
  trap 'rm -rf "$work"' EXIT
  {
    deploy/prerequisites.sh qemu-system-x86 ovmf dnsmasq-base iproute2 e2fsprogs swtpm
    [[ ${MUSTER_BIN-} ]] || deploy/cargo.sh build --bin musterctl
    images_of secure-install
  } >&2
  [[ ${1-} == protection ]] || {
    deploy/kubernetes/prepare.sh
    MUSTER_BIN=target/emulation deploy/package.sh --fast --formats deb --components target/kubernetes --out "$work/dist" --key "$work/key"
    debian_base iptables nftables conntrack kmod procps
    mkdir "$work/root"
    tar -xf "$base" -C "$work/root"
    dpkg --root "$work/root" --log /dev/null --unpack "$work"/dist/*.deb
  } >&2
  unshare --net "$repository/tests/bench/os.sh" --inside "$work"
  exit
fi

work=$2 images=$MUSTER_OS_IMAGES
# shellcheck source=tests/os/lab.sh
. tests/os/lab.sh
trap stop_lab EXIT
cd "$work"
export MUSTER_CONFIG=$work/contexts
start_network

new_cluster() {
  rm -rf lab contexts 1.disk 1.tpm
  musterctl init lab --control-planes 1 "$@"
  musterctl context endpoints 10.99.0.11
} &>/dev/null

# Boots machine 1 three times, and prints a row for each boot. Arguments: the system's name, further options of QEMU.
measure() {
  local boot from
  rm -f 1.vars
  for boot in first later later; do
    from=$SECONDS
    power_on 1 "${@:2}"
    eventually 1200 musterctl --timeout 2s health
    printf '| %s | %s | %d s |' "$1" $boot $((SECONDS - from))
    awk -v ticks="$(getconf CLK_TCK)" '{ printf " %.1f s |", ($14 + $15) / ticks }' "/proc/$(<1.pid)/stat"
    sleep 15
    ctl read /proc/meminfo -n cp-1 |
      awk '/^MemTotal/ { n += $2 } /^(MemFree|Buffers|Cached|SReclaimable)/ { n -= $2 } /^Shmem:/ { n += $2 } END { printf " %d MiB |\n", n / 1024 }'
    power_off 1
  done
}

printf '%s\n' '| system | boot | to healthy etcd | CPU time of QEMU | memory in use |' '|---|---|---|---|---|'
new_cluster
make_disk 1 lab/node.yaml &>/dev/null
measure 'Muster OS'

for size in 8G 2T; do
  new_cluster --encrypt
  musterctl os image --config lab/node.yaml --from "$(built signed raw)" -o 1.disk &>/dev/null
  truncate -s $size 1.disk && mkdir 1.tpm
  measure "… with Secure Boot and encryption, $size"
done

[[ -d root ]] || exit 0
# Debian is favoured: it is installed already, and needs no boot loader.
new_cluster
mkdir -p root/dev
echo cp-1 >root/etc/hostname
: >root/etc/resolv.conf
printf '%s\n' '[Match]' 'Name=en*' '[Network]' DHCP=yes >root/etc/systemd/network/lab.network
systemctl --quiet --root root enable systemd-networkd
systemctl --quiet --root root mask systemd-timesyncd
install -m 0600 lab/node.yaml root/root
printf '%s\n' '#!/bin/sh' '[ -e /opt/muster-node ] || systemd-run --no-block musterd install --config /root/node.yaml' |
  install /dev/stdin root/etc/rc.local
mkfs.ext4 -q -d root 1.disk 8G >/dev/null
measure Debian -kernel root/vmlinuz -initrd root/initrd.img \
  -append 'root=/dev/vda rw quiet console=ttyS0 mitigations=off norandmaps init_on_alloc=0 cryptomgr.notests'
