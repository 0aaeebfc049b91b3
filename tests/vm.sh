# shellcheck shell=bash
# The processor of the tests' virtual machines, and a Debian machine with systemd and without a network; sourced, from the
# root of the workspace.

# Sets `processor` to the options of QEMU for an x86-64 machine: KVM if it works and MUSTER_EMULATION is empty.
# With the options in `steady_clock`, an emulated machine's time follows its work, so it misses no time limit on a slow host.
# shellcheck disable=SC2034 # for the scripts that start machines
choose_processor() {
  deploy/prerequisites.sh qemu-system-x86
  if [[ ! ${MUSTER_EMULATION-} ]] && ctl/src/local/qemu/probe.sh; then
    processor=(-accel kvm -cpu host)
    steady_clock=()
  else
    echo 'QEMU emulates the machines, without KVM' >&2
    # QEMU emulates this processor much faster than `max`.
    processor=(-cpu 'qemu64,+ssse3,+sse4.1,+sse4.2,+popcnt,+aes,+pclmulqdq')
    # The RTC keeps that time at a reboot.
    steady_clock=(-icount 'shift=1,sleep=on' -rtc clock=vm)
  fi
}

# Sets `base` to a tar file of Debian with these further packages. It is built once.
debian_base() {
  local packages
  packages=$(IFS=, && echo "systemd-sysv,udev,dbus,linux-image-cloud-amd64,iproute2,$*")
  base=target/debian-$(sha256sum <<<"$packages" | cut -c 1-12).tar
  [[ ! -f $base ]] || return 0
  deploy/prerequisites.sh mmdebstrap
  mkdir -p target
  mmdebstrap --quiet --variant=apt --format=tar --skip=output/dev --include="$packages" bookworm "$base.new"
  mv "$base.new" "$base"
}

# Boots a root directory as the machine cp-1 with the address 10.0.0.11, and runs a script at each boot. Succeeds once
# the script calls `pass`. Arguments: the root, the script, further options of QEMU. It needs `choose_processor`.
run_vm() {
  local root=$1 disk=$1.disk output=$1.output
  deploy/prerequisites.sh e2fsprogs
  mkdir -p "$root/dev"
  echo cp-1 >"$root/etc/hostname"
  : >"$root/etc/resolv.conf"
  install "$2" "$root/root/test"
  install /dev/stdin "$root/etc/rc.local" <<'GUEST'
#!/bin/bash
[[ $1 == test ]] || exec systemd-run --no-block --setenv HOME=/root /etc/rc.local test
exec >/dev/ttyS1 2>&1
pass() { echo PASSED && systemctl poweroff -ff; }
set -euxo pipefail
trap '[[ $? == 0 ]] || { journalctl --no-pager -n 60 -u musterd; systemctl poweroff -ff; }' EXIT
ip link add eth0 type veth peer name peer0
ip address add 10.0.0.11/24 dev eth0
ip link set peer0 up && ip link set eth0 up
cd /root
. ./test
GUEST
  mkfs.ext4 -q -d "$root" "$disk" 8G
  # The kernel's options make the emulation faster.
  timeout 40m qemu-system-x86_64 "${processor[@]}" -m 4G \
    -nodefaults -display none -serial null -serial stdio -kernel "$root/vmlinuz" -initrd "$root/initrd.img" \
    -append 'root=/dev/vda rw quiet console=ttyS0 mitigations=off norandmaps init_on_alloc=0 cryptomgr.notests' \
    -drive "file=$disk,format=raw,if=virtio,cache=unsafe" "${@:3}" </dev/null | tee "$output"
  grep -q '^PASSED' "$output"
}
