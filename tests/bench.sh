#!/usr/bin/env bash
# Benchmarks of Muster next to etcd, serf and kubeadm, taken in one run on this machine: a table, or with --json
# every measurement. Not part of the tests. Needs root for network namespaces, and stops what it
# started. Takes about 90 minutes after the build. Use an otherwise idle machine.
#
#   tests/bench.sh [--quick] [--json] [SECTION…]     tests/bench.sh --list
#   tests/bench.sh os     only the boot of Muster OS, next to Debian's; `protection`: next to Secure Boot with encryption
set -euo pipefail
cd "$(dirname "$0")/.."

((EUID == 0)) || { echo "bench.sh: network namespaces need root" >&2; exit 1; }
command -v cargo >/dev/null || { echo "bench.sh: cargo not found: install Rust with rustup" >&2; exit 1; }
[[ $* != os && $* != protection ]] || exec tests/bench/os.sh "$1"
# Standard output has the measurements only.
deploy/prerequisites.sh etcd-server etcd-client serf iproute2 nftables util-linux gcc libc6-dev procps time \
  busybox-static curl openssl dnsperf containernetworking-plugins catatonit tmux xz-utils zstd >&2
# For kubeadm. Debian's would replace the one of Docker's own packages.
command -v containerd >/dev/null || deploy/prerequisites.sh containerd >&2
deploy/kubernetes/prepare.sh >&2
(. tests/common.sh && prepare_coredns && prepare_newer_etcd && prepare_age) >&2
cargo build --locked --release --quiet -p musterd -p musterctl -p muster-boot -p muster-bench \
  --bin musterd --bin musterctl --bin muster-init --bin bench --bin gossip-scale >&2
# Every host has open files and sockets, and the benchmarks read all logs.
ulimit -n "$(ulimit -Hn)"
MUSTER_BIN=$(cd "${CARGO_TARGET_DIR:-target}/release" && pwd)
export MUSTER_BIN
exec "$MUSTER_BIN/bench" "$@"
