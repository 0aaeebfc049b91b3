#!/bin/bash
# Entry program of the node image: turns a container into a machine, and runs musterd with the given arguments and
# /etc/muster/node.yaml. With MUSTER_ISOLATED=1 the node has no route out of its network.
set -euo pipefail
cgroups=/sys/fs/cgroup

if grep -qv ':/$' /proc/self/cgroup || ! mount -t tmpfs -o mode=755 tmpfs /run; then
  echo 'a node needs a container with its own cgroup namespace and CAP_SYS_ADMIN: use "musterctl cluster create"' >&2
  exit 78
fi

# They show only the container's cgroups: one mount with cgroup v2, and one for each controller with v1.
for target in $(findmnt -rno TARGET -t cgroup,cgroup2); do mount -o remount,bind,rw "$target"; done
# A cgroup v2 with a process cannot pass controllers on.
if [[ -e $cgroups/cgroup.controllers ]]; then
  mkdir -p $cgroups/init
  echo $$ >$cgroups/init/cgroup.procs
  read -ra controllers <$cgroups/cgroup.controllers
  for controller in "${controllers[@]}"; do
    echo "+$controller" >$cgroups/cgroup.subtree_control || true # musterd reports one that it needs
  done
fi

# The image has no kernel modules. Asked for an unknown link, the kernel loads the host's module of that name.
[[ -e /proc/sys/net/bridge ]] || ip link show br_netfilter &>/dev/null || true
grep -qw overlay /proc/filesystems || ip link show overlay &>/dev/null || true

# Only the kernel parameters of the network are the container's own. kubelet insists on writing some others, and gets
# copies. Each start is a new boot.
mount --bind /proc/sys /proc/sys
mount --bind /proc/sys/net /proc/sys/net
mount -o remount,bind,ro /proc/sys
cover() { cp "/proc/sys/${2:-$1}" "/run/${1##*/}" && mount --bind "/run/${1##*/}" "/proc/sys/$1"; }
for parameter in vm/{overcommit_memory,panic_on_oom} kernel/{panic,panic_on_oops,keys/root_max{keys,bytes}}; do
  cover "$parameter"
done
cover kernel/random/boot_id kernel/random/uuid
[[ -s /etc/machine-id ]] || tr -d - </proc/sys/kernel/random/uuid >/etc/machine-id
mount --make-rshared /

variant=nft
iptables-nft -t nat -S &>/dev/null || variant=legacy
for name in /usr/sbin/ip{,6}tables{,-save,-restore}; do ln -sf xtables-$variant-multi "$name"; done

# Docker's DNS is at 127.0.0.11, which in a pod is the pod. Muster's DNS forwards to it, so pods with
# `dnsPolicy: Default` ask that. musterd gives kubelet this file if it exists.
mkdir -p /run/systemd/resolve
{
  echo 'nameserver 169.254.20.10'
  grep '^search' /etc/resolv.conf || true
} >/run/systemd/resolve/resolv.conf

# No gateway. The addresses of Services still need a route before kube-proxy's rules apply.
[[ ${MUSTER_ISOLATED-} != 1 ]] || ip route replace default dev eth0

exec catatonit -- muster-init -- /usr/bin/musterd --config /etc/muster/node.yaml "$@"
