#!/usr/bin/env bash
# Takes the drivers of image-based systems through their contract, and the greenboot check through pass and fail.
# The systems' tools are the stand-ins in tests/drivers. Then expects broken copies of the scripts to fail.
set -euo pipefail
cd "$(dirname "$0")/.."
deploy/prerequisites.sh jq iproute2 procps socat
work=$(mktemp -d)
trap 'jobs -p | xargs -r kill; rm -rf "$work"' EXIT
root=$work/root
export MUSTER_TEST_ROOT=$root STATE_DIRECTORY=$root/state

fail() { echo "line ${BASH_LINENO[-5]}: $*"; cat "$work/errors"; exit 1; }
call() {
  local code=0
  PATH=$PWD/tests/drivers:$PATH timeout 60 "$script" "$@" >/dev/null 2>"$work/errors" || code=$?
  [[ ! -e $root/unexpected ]] || fail "unexpected call: $(<"$root/unexpected")"
  [[ $* == reboot || ! -e $root/run/reboot ]] || fail "$* rebooted"
  ! compgen -G "$root/state/driver-output.*" >/dev/null || fail "$* left its output"
  return $code
}
passes() { call "$@" || fail "$* failed"; }
fails() { if call "$@" || [[ ! -s $work/errors ]]; then fail "$* did not fail with a reason"; fi; }

# Boots the machine and expects a version.
boots() {
  [[ ! -e $root/next ]] || { cp "$root"/{booted,previous}; mv "$root"/{next,booted}; }
  [[ $(<"$root/booted") == "$1" ]] || fail "booted $(<"$root/booted"), expected $1"
  rm -f "$root"/run/*
  printf 'FLATCAR_RELEASE_%s\n' "VERSION=$1" BOARD=amd64-usr >"$root/usr/share/flatcar/release"
}
rolls_back() { echo "$1" >"$root/next"; boots "$1"; }

state_dir() { printf '%s\n' machine: "$1" >"$root/etc/muster/node.yaml"; }

new_machine() {
  rm -rf "$root"
  mkdir -p "$root"/{run,state,etc/{flatcar,muster},usr/share/{oem,flatcar/oems/qemu}}
  echo ID=qemu >"$root/usr/share/oem/oem-release"
  echo podman >"$root/usr/share/flatcar/enabled-sysext.conf"
  printf '%s\n' '# comment' zfs -podman >"$root/etc/flatcar/enabled-sysext.conf"
  # As it is installed: next to node.yaml.
  install "$script" "$root/etc/muster"
  script=$root/etc/muster/${script##*/}
  if [[ $script == */bottlerocket ]]; then
    mkdir -p "$root"/{var/lib,.bottlerocket/host-containers/muster/state}
    touch "$root/container"
    state_dir '  stateDir: "/.bottlerocket/host-containers/muster/state"'
  fi
  echo 1.0.0 >"$root/booted"
  boots 1.0.0
}

drivers() {
  fails unknown; fails prepare 9.0.0; fails apply 9.0.0; fails apply --reboot
  touch "$root/offline"; fails prepare 2.0.0; rm "$root/offline"
  if [[ $script == */flatcar ]]; then echo x >"$root/corrupt"; fails prepare 2.0.0; rm "$root/corrupt"; fi
  # An accidental reboot applies nothing.
  passes prepare 2.0.0; passes prepare 2.0.0
  [[ -e $root/pulled-2.0.0 ]] || fail 'prepare downloaded nothing'
  boots 1.0.0; fails status 2.0.0
  # Repeated calls undo nothing.
  passes apply 2.0.0; passes apply 2.0.0; passes prepare 2.0.0; fails status 2.0.0
  if [[ $script == */bottlerocket ]]; then fails poweroff; else passes poweroff; rm "$root/run/poweroff"; fi
  passes reboot
  [[ -e $root/run/reboot ]] || fail 'no reboot began'
  boots 2.0.0; passes status 2.0.0; passes status 2.0.0; fails status 2.0
  # The system rolls back, and the operator retries.
  rolls_back 1.0.0; fails status 2.0.0
  passes prepare 2.0.0; passes apply 2.0.0; boots 2.0.0; passes status 2.0.0
  # The target runs already, and an aborted rollout has prepared another.
  passes prepare 3.0.0; passes prepare 2.0.0; passes apply 2.0.0; boots 2.0.0; passes status 2.0.0
  # An aborted rollout has applied another target.
  passes apply 3.0.0; passes apply 1.0.0; boots 1.0.0; passes status 1.0.0
  case $script in
  */rpm-ostree) passes apply sha256:2.0.0; boots 2.0.0; passes status sha256:2.0.0 ;;
  */bottlerocket)
    # The state is in the container, whose files end with it.
    for line in '  # stateDir: /.bottlerocket/host-containers/muster/state' '  stateDir: /state'; do
      state_dir "$line"; fails prepare 2.0.0; fails apply 2.0.0; fails reboot
      [[ ! -e $root/run/reboot ]] || fail 'a reboot erased the state'
    done
    state_dir ''; ln -s ../../.bottlerocket/host-containers/muster/state "$root/var/lib/muster"; passes reboot
    ;;
  */bootc)
    # Both images have the same tag.
    for version in 2.0.0 3.0.0; do
      echo $version >"$root/latest"; passes apply latest; boots $version; passes status latest
    done
    rolls_back 2.0.0; fails status latest
    passes apply 1.0.0; fails apply 2.0.0
    ;;
  esac
}

# Real processes and sockets: timeout stands for muster-init, its child for a musterd without peers.
timeout 600 socat -u UDP4-RECV:0,bind=127.0.0.1 /dev/null & up=$!
timeout 600 socat -u UDP4-RECV:0,bind=127.0.0.1 /dev/null & restarted=$!
timeout 600 sleep 600 & hung=$!
unit() { echo "$*" >"$root/main"; }
greenboot() {
  unit 0; passes
  touch "$root/etc/muster/node.yaml"; fails
  unit 0 $hung $up $up $up $up; passes
  unit $hung; fails
  unit $up $up $restarted; fails
}

run() (script=$2; new_machine; "${1%/*}")
check() { run "$1" "deploy/$1" || { echo "FAILED: $1"; exit 1; }; echo "ok: $1"; }
# Expects a failure once a sed command has broken the script.
broken() {
  local copy=$work/${1#*/}
  sed "$2" "deploy/$1" >"$copy"
  chmod +x "$copy"
  sh -n "$copy"
  if run "$1" "$copy" >"$work/output"; then echo "FAILED: $1 passes after $2"; exit 1; fi
  echo "ok: broken $1: $(head -1 "$work/output")"
}

for name in drivers/{bootc,rpm-ostree,flatcar,bottlerocket} greenboot/50-musterd.sh; do check "$name"; done
broken drivers/bootc 's/ --download-only$//'
broken drivers/bootc "s/query '.staged | tagged and.*' ||//"
broken drivers/bootc 's/--wait --collect/--wait --pipe --collect/'
broken drivers/rpm-ostree '/cat ".output.err"/d'
broken drivers/rpm-ostree 's/ --download-only//'
broken drivers/rpm-ostree 's/select(.booted)/./; s/join(" ")/" " + & + " "/'
broken drivers/flatcar '/sha256sum/d'
broken drivers/flatcar '/-reset_status/d'
broken drivers/bottlerocket 's/^prepare) stage/&; act activate/'
broken drivers/bottlerocket 's/apply | reboot) check_state/apply) check_state/'
broken drivers/bottlerocket 's/apiclient reboot/systemctl reboot/'
broken greenboot/50-musterd.sh 's/\*"pid=.id,"\*/*/'
broken greenboot/50-musterd.sh 's/ || \[ ".current" != ".last" \]//'
