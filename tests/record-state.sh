#!/usr/bin/env bash
# Records the state that a release writes, as tests/compat/states/COMMIT.tar.zst. Needs root and the git history.
#
#   tests/record-state.sh COMMIT    a commit of tests/compat/versions.txt
#
# The release's own musterd and musterctl make a small cluster. The archive has the stopped nodes' state directories,
# the operators' keys, and what that musterctl has shown. tests/e2e/disk/old_states.rs opens it with today's programs.
# The programs are built once, as target/releases/COMMIT/; MUSTER_RELEASE_BUILDS names another directory.
set -euo pipefail
cd "$(dirname "$0")/.."
# shellcheck source=tests/common.sh
. tests/common.sh

fail() { echo "record-state.sh: $1" >&2 && exit "${2:-1}"; }

build() (
  need_cargo
  tree=$builds/source
  rm -rf "$tree"
  mkdir -p "$tree"
  git -c safe.directory='*' archive "$commit" | tar -x --touch -C "$tree"
  cd "$tree"
  # The present toolchain builds it, without optimisation: the programs run for a minute.
  rm -rf rust-toolchain.toml .cargo
  sed -i '/^\[profile\./,$d' Cargo.toml
  CARGO_TARGET_DIR="$builds/target" CARGO_INCREMENTAL=0 CARGO_PROFILE_DEV_DEBUG=0 \
    CARGO_PROFILE_DEV_DEBUG_ASSERTIONS=false cargo build --locked -p musterd -p musterctl --bins
  install -D -t "$programs" "$builds"/target/debug/{musterd,musterctl}
  rm -rf "$tree"
)

# Repeats a command for up to three minutes.
eventually() {
  local deadline=$((SECONDS + 180))
  until "$@" &>"$scratch/attempt.log"; do
    ((SECONDS < deadline)) || { tail -n 20 "$scratch"/*.log >&2; fail "timed out: $*"; }
    sleep 1
  done
}

ctl() { musterctl "$@" --endpoint 10.77.0.2; }

# Starts a node: name, last byte of the address that the lab gives that host.
start() {
  ip address add "10.77.0.$2/24" dev lo
  musterd --config node.yaml --state-dir "$PWD/$1" --name "$1" --address "10.77.0.$2" &>"$scratch/$1.log" &
  pids[$1]=$!
  eventually is_member "$1"
}

is_member() { ctl members | grep -q "^$1 "; }

has_spread() { ctl release list -o json | jq -e '.releases[0].incomplete == []'; }

stop() { kill "${pids[$1]}" && wait "${pids[$1]}"; }

# The first release has no configuration, no further operators and no releases.
fill_since_second_release() {
  local key
  key=$(musterctl operator keygen reader.key)
  ctl operator add guest --role reader --key "$key"
  key=$(musterctl release keygen "$scratch/release.key")
  ctl config patch -p "{cluster: {releases: {keys: [$key]}}, machine: {nodeLabels: {a: first}}}" --message first
  ctl config patch -p '{machine: {nodeLabels: {a: b}}}' --message second
  # 0.1.0 took a condition without a value, which later releases refuse as input and must still open.
  [[ $commit != 6b7d5842 ]] ||
    ctl config patch -p '{patches: [{match: {role: worker, name: null}, patch: {machine: {}}}]}' --message blank
  install -D /dev/stdin "$scratch/release/musterd" <<<'#!/bin/false'
  musterctl release build "$scratch/release" "$scratch/small.release" --release-version 0.0.9 --feature-level 2
  musterctl release sign "$scratch/small.release" --key "$scratch/release.key"
  ctl release import "$scratch/small.release"
  eventually has_spread
  lists+=('operator list' 'config history' 'config get' 'release list')
}

record() {
  local lists=(members 'token list' 'pki show' 'etcd members' audit) list id
  export HOME=$scratch MUSTER_CONFIG=$scratch/contexts PATH=$programs:$PATH
  mkdir -p "$scratch/archive/shown"
  cd "$scratch/archive"
  ip link set lo up
  musterctl init lab --control-planes 1 --static 10.77.0.2 --no-mdns --out "$scratch/init"
  install -m 0600 "$scratch/init/node.yaml" .
  start cp-1 2
  start worker-1 3
  start worker-2 4
  eventually ctl health
  stop worker-2
  # The first release does not ask, and has no --yes.
  if [[ $commit == b9955d2f ]]; then ctl node remove worker-2; else ctl node remove worker-2 --yes; fi
  rm -r worker-2

  ctl token create --role worker --uses 2 --description kept >/dev/null
  id=$(ctl token create --role control-plane --description revoked -o json | jq -er .details.id)
  ctl token revoke "$id"
  [[ $commit == b9955d2f ]] || fill_since_second_release
  ctl etcd client-config --out "$scratch/etcd"
  (
    set -a
    # shellcheck source=/dev/null
    . "$scratch/etcd/etcdctl.env"
    etcdctl put kept/a 1 && etcdctl put kept/b 2 && etcdctl put kept/a 3 && etcdctl put deleted 4 && etcdctl del deleted
    etcdctl get '' --prefix -w json >shown/etcd.json
  )
  eventually ctl health
  # shellcheck disable=SC2086 # the words of a command
  for list in "${lists[@]}"; do ctl $list -o json >"shown/${list// /-}.json"; done
  stop worker-1
  stop cp-1

  cp -r "$MUSTER_CONFIG/contexts/lab" context
  rm -rf ./*/log cp-1/etcd/log
  tar --sort=name --sparse --owner=0 --group=0 --numeric-owner -c -- * | zstd -q -19 -o "$scratch/archive.tar.zst"
  install -D -m 0644 "$scratch/archive.tar.zst" "$archive"
}

(($# == 1)) || fail 'expected one commit of tests/compat/versions.txt' 64
commit=$(grep -v '^#' tests/compat/versions.txt | awk -v start="$1" 'length(start) >= 7 && index($0, start) == 1' | cut -c 1-8)
[[ $commit ]] || fail "$1 is no commit of tests/compat/versions.txt" 64
builds=$(realpath -m "${MUSTER_RELEASE_BUILDS:-target/releases}")
programs=$builds/$commit archive=$PWD/tests/compat/states/$commit.tar.zst
[[ ! -e $archive ]] || fail "$archive exists, and a recorded state never changes"
need_root

if [[ ! ${MUSTER_RECORDING-} ]]; then
  deploy/prerequisites.sh etcd-server etcd-client iproute2 jq zstd
  [[ -x $programs/musterctl ]] || step "the programs of $commit" build
  # The nodes get a network of their own, and end with this script.
  MUSTER_RECORDING=yes exec unshare --net --pid --fork --kill-child --mount-proc tests/record-state.sh "$commit"
fi
declare -A pids=()
scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT
record
ls -l "$archive"
