#!/usr/bin/env bash
# A local Muster cluster on this machine: three control-plane nodes and a worker as processes on
# loopback addresses, with a real etcd.
#
#   deploy/demo.sh            builds, creates the cluster, shows it, leaves it running
#   deploy/demo.sh --check    builds, creates the cluster, checks it, destroys it
#   deploy/demo.sh --destroy  destroys the cluster of an earlier run
#
# --upgrade, before --check or alone, also upgrades the cluster under load, first with a release that does not start.
# --kubernetes, likewise, runs Kubernetes on four machines in namespaces instead, and opens a shell. It needs root.
# --kubernetes --self-managing lets a Kubernetes object drive four identical machines, and replaces a dead one.
# --kubernetes --failover cuts the power under a database, and shows the seconds until it answers again.
# --docker, likewise, runs Kubernetes in four containers, and adds it to your kubeconfig.
# --os, likewise, boots Muster OS in QEMU, upgrades it, and falls back from a broken image. It needs root.
# --os --secure uses Secure Boot and an encrypted disk, upgrades, and recovers from a cleared TPM.
#
# MUSTER_BIN=DIR takes musterd and musterctl from DIR instead of building them.
set -euo pipefail
cd "$(dirname "$0")/.."

name=demo
check='' upgrade='' kubernetes='' docker='' os='' secure=() scenario=()
case "${1:-}" in
  --upgrade) upgrade=1 && shift ;;
  --kubernetes) kubernetes=1 && shift ;;
  --docker) docker=1 && shift ;;
  --os) os=1 && shift ;;
esac
[[ ! $os || ${1:-} != --secure ]] || { secure=("$1") && shift; }
[[ ! $kubernetes || ! ${1:-} =~ ^--(self-managing|failover)$ ]] || { scenario=("$1") && shift; }
# Directory of the key for etcdctl, next to the cluster's directory.
state=${XDG_STATE_HOME:-}
[[ $state == /* ]] || state=${HOME:-}/.local/state
credentials=$state/muster/demo-etcdctl
case "${1:-}" in
  '') ;;
  --check) check=1 name=demo-check ;;
  --destroy)
    rm -rf "$credentials"
    exec "${MUSTER_BIN:-target/debug}/musterctl" cluster destroy "$name"
    ;;
  *) sed -n '2,17s/^# \{0,1\}//p' "$0" >&2; exit 2 ;;
esac

say() { printf '\n\033[1m%s\033[0m\n' "$*"; }
# shellcheck source=deploy/show.sh
. deploy/show.sh

[[ $docker$os ]] || deploy/prerequisites.sh etcd-server etcd-client
if [[ ${MUSTER_BIN:-} ]]; then
  bin=$(realpath -- "$MUSTER_BIN")
else
  command -v cargo >/dev/null ||
    { echo "demo.sh: cargo not found: install Rust with rustup" >&2; exit 1; }
  deploy/prerequisites.sh gcc libc6-dev
  say 'building (takes minutes the first time)'
  CARGO_BUILD_WARNINGS=allow deploy/cargo.sh build --quiet --bin musterd --bin musterctl --bin muster-init
  bin=$PWD/target/debug
fi
muster=$bin/musterctl

[[ ! $docker ]] || exec deploy/docker/demo.sh "$bin" "$@"
[[ ! $os ]] || exec deploy/os/demo.sh "$bin" "${secure[@]}" "$@"
if [[ $kubernetes ]]; then
  deploy/kubernetes/prepare.sh
  case ${scenario[0]:-} in
    --self-managing) deploy/prerequisites.sh docker-registry jq ;;
    --failover) deploy/prerequisites.sh jq ;;
  esac
  as_root=()
  ((EUID == 0)) || as_root=(sudo)
  exec "${as_root[@]}" unshare --net --mount deploy/kubernetes/demo.sh "$bin" "${scenario[@]}" "$@"
fi

if [[ $check ]]; then
  home=$(mktemp -d)
  export MUSTER_CONFIG=$home/config
  credentials=$home/etcdctl
  cluster_dir=(--dir "$home/cluster")
  cleanup() {
    status=$?
    trap - EXIT
    if ((status)); then
      echo "demo.sh: failed; last log lines of the nodes:" >&2
      tail -n 20 "$home"/cluster/*/musterd.log >&2 || true
    fi
    "$muster" cluster destroy "$name" || status=1
    rm -rf "$home"
    exit "$status"
  }
  trap cleanup EXIT
else
  cluster_dir=()
fi

say "creating the cluster \"$name\": three control-plane nodes, one worker"
"$muster" cluster create --no-kubernetes --name "$name" --control-planes 3 --workers 1 "${cluster_dir[@]}"

say 'members (musterctl members)'
"$muster" members

say 'etcd, through a stock etcdctl with a one-hour certificate (musterctl etcd client-config)'
rm -rf "$credentials"
"$muster" etcd client-config --out "$credentials" -o json >/dev/null # creates it, mode 0700
set -a
# shellcheck disable=SC1091
. "$credentials/etcdctl.env"
set +a
etcdctl endpoint health --cluster
etcdctl member list -w table

# Makes a release of this program, signed with the demo's key, and gives it to the cluster.
release() {
  mkdir "$releases/$1"
  cp "$2" "$releases/$1/musterd"
  "$muster" release build "$releases/$1" "$releases/$1.release" --release-version "$1" \
    --feature-level "$("$bin/musterd" --version | sed -n 's/^feature level //p')" --upgrade-from "$installed"
  "$muster" release sign "$releases/$1.release" --key "$releases/key"
  "$muster" release import "$releases/$1.release"
}

# Writes a new key to etcd ten times a second, until it is told to stop or this script ends. A write may be
# repeated once. Prints the number of writes.
write_load() {
  local count=0
  while [[ ! -e $releases/stop ]] && kill -0 $$ 2>/dev/null; do
    count=$((count + 1))
    etcdctl put "load/$count" x &>/dev/null || etcdctl put "load/$count" x >/dev/null || return
    sleep 0.1
  done
  echo "$count"
}

if [[ $upgrade ]]; then
  releases=$(mktemp -d)
  installed=$("$bin/musterd" -V | cut -d ' ' -f 2)
  broken=$(later_version "$installed" 1) good=$(later_version "$installed" 2)
  say 'a key for releases, which the cluster trusts from now on (musterctl release keygen, config apply)'
  key=$("$muster" release keygen "$releases/key")
  echo "cluster: {releases: {keys: [$key]}}" >"$releases/config.yaml"
  "$muster" config apply --file "$releases/config.yaml"

  write_load >"$releases/written" &
  writer=$!

  say 'a release that does not start: the first node returns to its old one, the others are not touched'
  release "$broken" /bin/false
  if "$muster" upgrade --release "$broken" --settle 2s --watch; then
    echo 'demo.sh: a broken release was accepted' >&2
    exit 1
  fi
  "$muster" rollout abort

  say 'a good release reaches every node, one after the other'
  release "$good" "$bin/musterd"
  "$muster" upgrade --release "$good" --settle 2s --watch
  touch "$releases/stop"
  wait "$writer" || { echo 'demo.sh: a write to etcd failed twice during the upgrades' >&2; exit 1; }
  written=$(<"$releases/written") kept=$(etcdctl del --prefix load/)
  say "meanwhile $written writes to etcd, of which it has $kept"
  ((written > 0 && kept == written))
  rm -rf "$releases"
fi

if [[ $check ]]; then
  say 'checking'
  "$muster" health --wait --timeout 2m
  healthy=$(etcdctl endpoint health --cluster 2>&1 | grep -c 'is healthy')
  [[ $healthy == 3 ]] || { echo "demo.sh: $healthy healthy etcd members, expected 3" >&2; exit 1; }
  members=$("$muster" members -o json)
  for word in '"name": *"cp-1"' '"name": *"cp-2"' '"name": *"cp-3"' '"name": *"worker-1"' '"stale": *false'; do
    grep -Eq "$word" <<<"$members" || { echo "demo.sh: $word not found in $members" >&2; exit 1; }
  done
  say 'reconfigured, watched, diagnosed and audited through musterctl alone'
  shows() { grep -F -m 1 -- "$1" <<<"$("$muster" "${@:2}")"; }
  "$muster" config patch -p 'machine: {nodeLabels: {zone: a}}'
  shows 'zone: a' config get -n worker-1
  shows apply-config events
  shows 'belongs to a cluster' logs musterd -n worker-1 --tail all
  shows etcd services -n cp-2
  shows apply-config audit
  echo 'demo.sh: all checks passed'
else
  say 'the cluster is running; try'
  cat <<TEXT
  export PATH=$bin:\$PATH
  musterctl status                      shows what each node is waiting for
  musterctl health
  musterctl pki show                    every authority and certificate
  musterctl token create --role worker  a token for one more machine
  musterctl etcd status
  set -a; . $credentials/etcdctl.env; set +a; etcdctl put hello world
  musterctl cluster power-cut cp-1      then 'musterctl members'; 'musterctl cluster start' boots it again
  ${MUSTER_BIN:+MUSTER_BIN=$bin }deploy/demo.sh --destroy
                                        stops and removes what this demo created, and nothing else
TEXT
fi
