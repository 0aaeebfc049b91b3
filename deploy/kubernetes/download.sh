#!/usr/bin/env bash
# Puts the programs of Kubernetes into a directory, for machine.kubernetes.binaries.
#
#   download.sh VERSION DIR [OTHER_PROGRAM...]
#
# With micromamba on the PATH they are conda-forge's builds. Otherwise they are the official ones, from
# $KUBERNETES_MIRROR if that is set, checked against the checksums that are published with them.
set -euo pipefail
(($# >= 2)) || { sed -n '2,7s/^# \{0,1\}//p' "$0" >&2; exit 2; }
version=${1#v} to=$2
programs=(kubectl kube-proxy kube-apiserver kube-controller-manager kube-scheduler kubelet "${@:3}")
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
from=$work/env/bin
if command -v micromamba >/dev/null && [[ ! ${KUBERNETES_MIRROR:-} ]]; then
  micromamba create --quiet --yes --prefix "$work/env" --channel conda-forge \
    "kubernetes-server=$version" "kubernetes-client=$version"
else
  architecture=$(uname -m | sed 's/x86_64/amd64/; s/aarch64/arm64/')
  url=${KUBERNETES_MIRROR:-https://dl.k8s.io}/release/v$version/bin/linux/$architecture
  for program in "${programs[@]}"; do
    curl -fsSL --retry 3 --create-dirs -o "$from/$program" "$url/$program"
    sha256sum --quiet --check <<<"$(curl -fsSL --retry 3 "$url/$program.sha256")  $from/$program"
  done
fi
install -d -m 0755 "$to"
for program in "${programs[@]}"; do
  # A node may start it at any moment.
  install -m 0755 "$from/$program" "$to/.$program"
  mv "$to/.$program" "$to/$program"
done
