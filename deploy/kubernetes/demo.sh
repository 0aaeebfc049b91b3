#!/usr/bin/env bash
# `deploy/demo.sh --kubernetes`, which starts this as root in new network and mount namespaces.
#
#   demo.sh BIN [--self-managing | --failover] [--check]
set -euo pipefail
cd "$(dirname "$0")/../.."
bin=$1 scenario='' registry=''
[[ ! ${2:-} =~ ^--(self-managing|failover)$ ]] || { scenario=$2 && shift; }
check=${2:-} home=$(mktemp -d)
export HOME=$home MUSTER_CONFIG=$home/config KUBECONFIG=$home/kubeconfig
export PATH=$bin:$PWD/target/kubernetes:$PATH:/usr/sbin
cluster=$home/cluster

cleanup() {
  status=$?
  [[ -z $registry ]] || kill "$registry" || true
  if [[ -e $cluster ]]; then
    ((status == 0)) || tail -n 20 "$cluster"/*/musterd.log >&2 || true
    musterctl cluster destroy || exit
  fi
  rm -rf "$home"
  exit "$status"
}
trap cleanup EXIT

# shellcheck source=deploy/show.sh
. deploy/show.sh

if [[ $scenario ]]; then
  if [[ $scenario == --failover ]]; then
    # shellcheck source=deploy/kubernetes/failover.sh
    . deploy/kubernetes/failover.sh
  else
    # shellcheck source=deploy/kubernetes/self-managing.sh
    . deploy/kubernetes/self-managing.sh
  fi
  [[ $check ]] || PS1='demo# ' bash --norc || true
  exit
fi

# Prints each kind of thing that the cluster has on this machine. Only a process or a mount keeps a namespace.
traces() {
  local pid
  ! grep -qsxzF "MUSTER_DEMO=$home" /proc/[0-9]*/environ || echo processes
  [[ $(ip -oneline link show type veth) == '' ]] || echo links
  # Only new ones count. An inherited mount disappears when its owner deletes the mount point.
  [[ $(findmnt -rno TARGET -t nsfs,overlay | grep -vxF -e "$mounts") == '' ]] || echo mounts
  for pid in "${machines[@]}"; do
    [[ $(find /sys/fs/cgroup -name "muster-machine-$pid" 2>/dev/null) == '' ]] || echo cgroups
  done | uniq
  [[ ! -e $cluster ]] || echo files
}

expect_traces() {
  local found
  found=$(traces | xargs)
  [[ $found == "$1" ]] || { echo "demo.sh: the cluster has '$found' on this machine, expected '$1'" >&2; exit 1; }
}

mounts=$(findmnt -rno TARGET -t nsfs,overlay || true)
# The variable marks the processes that the command starts.
MUSTER_DEMO=$home show musterctl cluster create --kubernetes target/kubernetes --dir "$cluster"
mapfile -t machines < <(musterctl cluster show -o json | grep -Po '"pid": *\K\d+')

show musterctl kubeconfig
show kubectl wait --for=condition=Ready --timeout=5m node/{cp-1,cp-2,cp-3,worker-1}
show kubectl get nodes
show_web

if [[ $check ]]; then
  expect_traces 'processes links cgroups files'
  # A volume of a local-path provisioner is the node's, like the host name.
  mkdir "/proc/${machines[0]}/root/opt/volume-$$"
  [[ ! -e /opt/volume-$$ && $(nsenter --uts --target "${machines[0]}" uname -n) == cp-1 ]] ||
    { echo "demo.sh: cp-1 shares /opt or the host name with this machine" >&2; exit 1; }
  show musterctl cluster destroy
  expect_traces ''
  echo 'demo.sh: all checks passed'
  exit
fi
cat <<TEXT

Only this shell reaches the cluster; 'exit' removes the cluster. Try
  kubectl get pods -o wide
  musterctl services -n all
  musterctl restart --watch           every node, one after the other; the pods keep running
  musterctl cluster power-cut cp-3    'musterctl cluster start' boots it again
TEXT
PS1='demo# ' bash --norc || true
