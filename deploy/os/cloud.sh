#!/usr/bin/env bash
# Converts a raw image of Muster OS into the format that a platform imports.
#
#   deploy/os/cloud.sh PLATFORM FILE.raw [GIB]
#
#   nocloud, openstack   FILE.qcow2
#   aws, vmware          FILE.vmdk, stream-optimized
#   azure                FILE.vhd, of fixed size
#   gcp                  FILE.tar.gz, with disk.raw in it
#   hetzner              FILE.raw.xz, of the image's own size: it is written over a server's disk
#
# GIB is the size of the disk: 8 by default, and at least. A machine grows into a larger disk at its first boot.
set -euo pipefail
# The image may hold a token.
umask 077
fail() { echo "cloud.sh: $1" >&2 && exit "${2:-1}"; }
usage() { sed -n '2,12s/^# \{0,1\}//p' "$0" >&2 && exit 64; }

(($# == 2 || $# == 3)) || usage
program=qemu-img package=qemu-utils
case $1 in
  nocloud | openstack) ending=qcow2 ;;
  aws | vmware) ending=vmdk ;;
  azure) ending=vhd ;;
  gcp) ending=tar.gz program=tar package=tar ;;
  hetzner) ending=raw.xz program=xz package=xz-utils ;;
  *) usage ;;
esac
raw=$(realpath -ms -- "$2") size=${3:-8}
out=${raw%.raw}.$ending
# A VHD holds 2,040 GiB.
if [[ ! $size =~ ^[1-9][0-9]{0,3}$ ]] || ((size < 8 || size > 2040)); then fail 'expected a size from 8 to 2040, in GiB' 64; fi
[[ -f $raw && -r $raw ]] || fail "cannot read $2; \`musterctl os image --platform $1 -o $2\` writes it"
# The name of the second entry in the partition table, which is in UTF-16.
[[ $(head -c 1280 "$raw" | tail -c 72 | tr -d '\0') == muster-seed ]] ||
  fail "$2 is no raw disk of Muster OS; give musterctl os image a name that ends in .raw"
(($(stat -Lc %s "$raw") <= size << 30)) || fail "$2 has more than $size GiB; give a larger size"
[[ ! -e $out ]] || fail "$out exists; remove it first"
command -v "$program" >/dev/null || "$(dirname -- "$0")/../prerequisites.sh" "$package"

work=$(mktemp -d "$out.XXXXXX")
trap 'rm -rf -- "$work"' EXIT
cd "$work"
cp --sparse=always --no-preserve=mode "$raw" disk.raw
truncate -s "${size}G" disk.raw
case $ending in
  qcow2) qemu-img convert -f raw -O qcow2 disk.raw new ;;
  vmdk) qemu-img convert -f raw -O vmdk -o subformat=streamOptimized,adapter_type=lsilogic disk.raw new ;;
  # Otherwise the size is rounded to a geometry, and Azure takes only whole MiB.
  vhd) qemu-img convert -f raw -O vpc -o subformat=fixed,force_size=on disk.raw new ;;
  tar.gz) tar --format=oldgnu --sparse -czf new disk.raw ;;
  # The root is compressed already, and the rest is zeros.
  raw.xz) xz -0 -T0 <"$raw" >new ;;
esac
mv -T new "$out"
echo "Wrote $out. Next: docs/guide/platforms/$1.md"
