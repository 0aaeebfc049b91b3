#!/usr/bin/env bash
# Succeeds if QEMU runs a tiny guest to its end with these options, by default with KVM. musterctl runs this with `bash -c`,
# and the tests run the file.
#
# In a virtual machine, /dev/kvm may open and yet be unusable. QEMU then aborts or hangs, or KVM interprets each
# instruction, which is far slower than QEMU's emulation. So the guest has work to do, and a time limit.
set -euo pipefail
if (($# == 0)); then
  # Without Intel's or AMD's extension, /dev/kvm is that of PVM, which runs only kernels that are made for it.
  grep -qwE 'vmx|svm' /proc/cpuinfo || exit 1
  set -- -accel kvm -cpu host
fi
firmware=$(mktemp)
trap 'rm -f "$firmware"' EXIT
{
  # The processor starts at the last 16 bytes of 64 KiB.
  head -c 65520 /dev/zero
  printf '\x66\xb9\x00\x00\x00\x04' # mov ecx, 1 << 26
  printf '\x66\x49\x75\xfc'         # count: dec ecx; jnz count
  printf '\xb0\x2a\xe6\xf4'         # mov al, 42; out 0xf4, al
  printf '\xeb\xfe'                 # jmp $
} >"$firmware"
status=0
timeout --foreground --signal KILL 5 qemu-system-x86_64 "$@" -machine q35 -m 16M -nodefaults -no-user-config -display none \
  -no-reboot -bios "$firmware" -device isa-debug-exit,iobase=0xf4 </dev/null || status=$?
# That device ends QEMU with twice the value, plus one.
((status == 85))
