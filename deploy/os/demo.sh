#!/usr/bin/env bash
# `deploy/demo.sh --os`. It builds the images, and then runs itself with --run. Both need root.
#
#   demo.sh [--run] BIN [--secure] [--check]
set -euo pipefail
cd "$(dirname "$0")/../.."
run=''
[[ $1 != --run ]] || { run=1 && shift; }
bin=$1 secure=''
shift
[[ ${1:-} != --secure ]] || { secure=$1 && shift; }
check=${1:-} name=demo options=() images=$PWD/target/os-demo
version=$("$bin/musterd" -V | cut -d ' ' -f 2)
first=$version+os.1 good=$version+os.2 broken=$version+os.3
export PATH=$bin:$PATH
# shellcheck source=deploy/show.sh
. deploy/show.sh

if [[ ! $run ]]; then
  deploy/prerequisites.sh qemu-system-x86 ovmf iproute2 ${secure:+swtpm socat}
  # An emulated machine is too slow for unoptimised programs.
  # shellcheck source=deploy/common.sh
  . deploy/common.sh
  MUSTER_BIN=$bin show prepare_emulation
  as_root=()
  ((EUID == 0)) || as_root=(sudo -H)
  options=(--drivers virtio --no-kubernetes --unsigned)
  ctl/src/local/qemu/probe.sh || options+=(--emulation)
  if [[ $secure ]]; then
    [[ -d $images/keys ]] || show "${as_root[@]}" deploy/os/keys.sh "$images/keys"
    options+=(--secure-boot "$images/keys")
  fi
  build() {
    show "${as_root[@]}" env PATH="$PATH" MUSTER_BIN=target/emulation deploy/os/build.sh --out "$images/$1" --version "$1" "${options[@]}" "${@:2}"
  }
  build "$first" --formats raw
  build "$good" --formats release
  [[ $secure ]] || build "$broken" --formats release --kernel-args rdinit=/none
  # The check has a network and mounts of its own.
  exec "${as_root[@]}" ${check:+unshare --net --mount} deploy/os/demo.sh --run "$bin" ${secure:+"$secure"} ${check:+"$check"}
fi

fail() {
  echo "demo.sh: $*" >&2
  exit 1
}

cleanup() {
  status=$?
  ((status == 0)) || tail -n 40 "$home"/cluster/*/console.log >&2 || true
  [[ ! -e $home/cluster ]] || musterctl cluster destroy "$name" || exit
  rm -rf "$home"
  exit "$status"
}

# Waits until the node is healthy, and fails unless it runs this release.
expect_release() {
  show musterctl health --wait --timeout 15m
  show musterctl version --timeout 3m
  [[ $(musterctl version --timeout 3m) == *"release $1"* ]] || fail "the node does not run $1"
}

# The only control-plane node cannot reboot without an outage.
upgrade() {
  show musterctl upgrade --image "$images/$1/muster-os-amd64.release" --sign --allow-outage --settle 5s --deadline 15m --timeout 3m
}

if [[ $check ]]; then
  # Not in /tmp, which may be in memory.
  home=$(mktemp -d /var/tmp/muster-demo.XXXXXX) name=demo-check
  export MUSTER_CONFIG=$home/config
  options=(--dir "$home/cluster")
  trap cleanup EXIT
fi

show musterctl cluster create --provider qemu --image "$images/$first/muster-os-amd64.raw" --name "$name" \
  --control-planes 1 --workers 0 --no-kubernetes "${options[@]}" ${secure:+"$secure"}
show musterctl cluster show "$name"
console=$(musterctl cluster show "$name" -o json | sed -n 's/.*"log": *"\([^"]*\)".*/\1/p')
expect_release "$first"
if [[ $secure ]]; then
  show musterctl status --timeout 3m
  [[ $(musterctl status --timeout 3m) =~ cp-1\ +on\ +LUKS2 ]] || fail 'the node lacks Secure Boot or encryption'
fi

printf '\nAn upgrade writes the other slot, and reboots into it.\n'
upgrade "$good"
expect_release "$good"

if [[ $secure ]]; then
  printf '\nThe TPM is cleared. The machine stays locked until it gets its recovery key, and then seals again.\n'
  address=$(musterctl cluster show "$name" -o json | sed -n 's/.*"address": *"\([^"]*\)".*/\1/p')
  show musterctl cluster stop "$name"
  show deploy/os/clear-tpm.sh "${console%/*}/state/tpm"
  # It ends when the node is healthy.
  musterctl cluster start "$name" &
  until [[ $(musterctl discover 2>&1) == *'is locked'* ]]; do kill -0 $! 2>/dev/null || fail 'the machine was not locked'; done
  show musterctl discover
  show musterctl os unlock "$address" --recovery-key "${console%/*/*}/recovery.key"
  wait $!
  expect_release "$good"
else
  printf '\nThe kernel of the next image panics. The machine returns to the slot before by itself.\n'
  if upgrade "$broken"; then fail 'a broken image was accepted'; fi
  show grep -a -m 1 'Kernel panic' "$console" || fail 'the broken image was never booted'
  expect_release "$good"
  show musterctl rollout abort --timeout 3m
fi

if [[ $check ]]; then
  show musterctl cluster destroy "$name"
  [[ ! -e $home/cluster && $(ip -brief link) != *muster-* ]] || fail 'the cluster has left files or its network'
  echo 'demo.sh: all checks passed'
  exit
fi
cat <<TEXT

The cluster is running. In a shell of 'sudo -i', try
  export PATH=$bin:\$PATH
  tail -f $console
  musterctl reboot cp-1 --allow-outage --watch
  musterctl cluster stop            presses the power button; 'musterctl cluster start' boots it again
  musterctl cluster destroy         removes the cluster
TEXT
