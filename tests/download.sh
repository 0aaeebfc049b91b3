#!/usr/bin/env bash
# Runs deploy/kubernetes/download.sh against a mirror in a directory, with a made-up archive.
set -euo pipefail
cd "$(dirname "$0")/.."
deploy/prerequisites.sh curl
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
export KUBERNETES_MIRROR=file://$work/mirror KUBERNETES_SHA512=
PATH=$(realpath "${MUSTER_BIN:-target/debug}"):$PATH
pins=deploy/kubernetes/kubernetes.sha512 script=deploy/kubernetes/download.sh
mapfile -t programs < <(grep -Po '^programs=\(\K[^)]+' $script | xargs -n1 | sed '$a kubeadm' | LC_ALL=C sort)
architecture=$(dpkg --print-architecture)

fail() { echo "download.sh: $*" >&2; exit 1; }
refused() {
  ! "$script" "$1" "$work/bin" "${@:3}" 2>"$work/errors" || fail "$1 was accepted"
  grep -q "$2" "$work/errors" || fail "$1 was refused without '$2': $(<"$work/errors")"
  [[ ! -e $work/bin ]] || fail "$1 was refused, but installed"
}
installs() {
  "$script" "$1" "$work/bin" kubeadm
  [[ $(LC_ALL=C ls -A "$work/bin") == "$(printf '%s\n' "${programs[@]}")" ]] || fail "$1 installed: $(ls -A "$work/bin")"
  [[ $("$work/bin/kubelet") == kubelet ]] || fail "$1 installed another kubelet"
  rm -r "${work:?}/bin"
}

! grep -Ev '^(#.*|1\.[0-9]+\.[0-9]+ (amd64|arm64) [0-9a-f]{128})$' $pins || fail "$pins has a malformed line"
# The version of the demo, and every minor that Muster supports.
for version in "$(grep -A1 -x -- '- name: kubernetes-server' deploy/components.yaml | grep -Po 'version: \K.*') " 1.{20..37}.'[0-9]* '; do
  { grep -q "^${version}amd64" $pins && grep -q "^${version}arm64" $pins; } || fail "${version}is not pinned"
done

mkdir -p "$work/kubernetes/server/bin" "$work"/mirror/v{1.34.3,1.34.99}
for program in "${programs[@]}" mounter; do
  printf '#!/bin/sh\necho %s\n' "$program" >"$work/kubernetes/server/bin/$program"
done
archive=$work/mirror/v1.34.3/kubernetes-server-linux-$architecture.tar.gz
tar -C "$work" -czf "$archive" kubernetes
cp "$archive" "$work/mirror/v1.34.99"
read -r digest _ < <(sha512sum "$archive")

refused 1.34.3 'its checksum is'
refused 1.34.99 'not pinned'
refused 1.34 'not pinned'
refused 1.33.4 'v1.33.4/kubernetes-server'
KUBERNETES_SHA512=${digest:1}x refused 1.34.99 'hexadecimal'
KUBERNETES_SHA512=$digest refused 1.34.99 'kube-missing' kube-missing
KUBERNETES_SHA512=$digest installs 1.34.99

# A copy of the script, with the made-up archive among its pins.
install $script "$work"
script=$work/download.sh
refused 1.34.3 'copy it next to this script'
sed "s/^\(1.34.3 $architecture\) .*/\1 $digest/" $pins >"$work/kubernetes.sha512"
installs v1.34.3
echo 'download.sh: all checks passed'
