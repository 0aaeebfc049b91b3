#!/usr/bin/env bash
# Builds the images for one part of the tests of Muster OS, and boots them on virtual machines. Needs root and a build.
#
#   tests/os.sh PART
#
# Each part is also the suite os-PART of tests/run.sh, whose --list describes them. `tests/run.sh os` runs them all.
#
# An image is built again only if its inputs have changed. The images are in target/os-images, or in MUSTER_OS_IMAGES.
# The machines use KVM if it works and MUSTER_EMULATION is empty. None has a route out. The consoles of a failed part
# are in target/reports.
set -euo pipefail
cd "$(dirname "$0")/.."
# shellcheck source=tests/common.sh
. tests/common.sh
repository=$PWD

if [[ ${1-} == --inside ]]; then
  part=$2 work=$(mktemp -d) images=$MUSTER_OS_IMAGES
  export MUSTER_CONFIG=$work/contexts KUBECONFIG=$work/kubeconfig
  # shellcheck source=tests/os/lab.sh
  . tests/os/lab.sh
  trap 'end_part $? "$part"' EXIT
  cd "$work"
  # shellcheck source=/dev/null
  . "$repository/tests/os/$2.sh"
  exit
fi

# shellcheck source=tests/suites.sh
. tests/suites.sh
if [[ $# != 1 || " ${groups[os]} " != *" os-$1 "* ]]; then
  sed -n '2,/^set /s/^# \{0,1\}//p' "$0" >&2
  printf '\nThe parts:%s\n' "${groups[os]// os-/ }" >&2
  exit 64
fi
need_root
MUSTER_BIN=$(realpath "${MUSTER_BIN:-target/debug}")
export MUSTER_BIN PATH=$MUSTER_BIN:$repository/target/age/usr/bin:$PATH
deploy/prerequisites.sh qemu-system-x86 ovmf dnsmasq-base iproute2 socat jq xorriso etcd-client fdisk e2fsprogs swtpm \
  binutils qemu-utils xz-utils zstd nftables cryptsetup-bin efitools mtools python3-cryptography python3-importlib-resources cpio
prepare_age
# shellcheck source=tests/os/images.sh
. tests/os/images.sh
images_of "$1"
step "$1" unshare --net --mount "$repository/tests/os.sh" --inside "$1"
