#!/usr/bin/env bash
# Puts the official programs of Kubernetes into a directory, for machine.kubernetes.binaries.
#
#   download.sh VERSION DIR [OTHER_PROGRAM...]
#
# `musterctl components fetch` does the download. The archive must have the checksum in kubernetes.sha512, next to this script.
#
#   KUBERNETES_SHA512=HEX            the checksum of kubernetes-server-linux-ARCH.tar.gz, for another version
#   KUBERNETES_MIRROR=URL            has the archive in the directory vVERSION
set -euo pipefail
(($# >= 2)) || { sed -n '2,9s/^# \{0,1\}//p' "$0" >&2; exit 2; }
version=${1#v} to=$2
# Generated from the units in proto/types/src/kubernetes.rs.
programs=(kubectl kube-apiserver kube-controller-manager kube-scheduler kube-proxy kubelet)
programs+=("${@:3}")
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
fail() { printf '%s\n' "$@" >&2; exit 1; }

architecture=$(uname -m | sed 's/x86_64/amd64/; s/aarch64/arm64/') expected=${KUBERNETES_SHA512:-}
archive=kubernetes-server-linux-$architecture.tar.gz pins=$(dirname "$0")/kubernetes.sha512
if [[ ! $expected ]]; then
  [[ -r $pins ]] || fail "cannot read $pins; copy it next to this script"
  expected=$(awk -v key="$version $architecture" '$1 " " $2 == key { print $3 }' "$pins")
fi
[[ $expected ]] || fail "cannot download Kubernetes $version for $architecture: its checksum is not pinned" \
  "pinned: $(awk -v key="$architecture" '$2 == key { print $1 }' "$pins" | xargs)" \
  "try: set KUBERNETES_SHA512 to that of $archive in the changelog of Kubernetes"
IFS=,
XDG_CACHE_HOME=$work/cache musterctl components fetch "$work/bin" --only "${programs[*]}" --from /dev/stdin >/dev/null <<YAML
- name: kubernetes
  version: "$version"
  license: Apache-2.0
  files: [${programs[*]/#/kubernetes/server/bin/}]
  downloads:
    $(uname -m): {sha512: "${expected,,}", urls: ["${KUBERNETES_MIRROR:-https://dl.k8s.io}/v$version/$archive"]}
YAML
install -d -m 0755 "$to"
for program in "${programs[@]}"; do
  # A node may start it at any moment.
  install -m 0755 "$work/bin/$program" "$to/.$program"
  mv "$to/.$program" "$to/$program"
done
