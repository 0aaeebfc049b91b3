#!/usr/bin/env bash
# Adds programs to a directory with the layout of upstream's downloads, for the tests of `upgrade-k8s`.
#
#   tests/mirror.sh MIRROR PROGRAMS [NAME=VERSION...]
#
# NAME is kubernetes, etcd, containerd, runc, cni or helm. Its programs get the label VERSION in place of their own.
# Each directory etcd-* in PROGRAMS has another etcd.
set -euo pipefail
mirror=$(realpath -m "$1") && cd "$2"
arch=$(dpkg --print-architecture)
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
version_of() { "$@" 2>&1 | grep -Pom 1 '\d+\.\d+\.\d+' | sed -n 1p; }

declare -A own=(
  [kubernetes]=$(version_of ./kubelet --version) [etcd]=$(version_of ./etcd --version)
  [containerd]=$(version_of ./containerd --version) [runc]=$(version_of ./runc --version)
  [helm]=$(version_of ./helm version --short)
  # Debian's build has no version.
  [cni]=$(version_of ./bridge || echo unknown)
) labels=()
for name in "${!own[@]}"; do labels[$name]=${own[$name]}; done
for pair in "${@:3}"; do labels[${pair%=*}]=${pair#*=}; done

# Copies programs into $work with another text: the old text, the new one, the programs. The version is a plain string in
# each program, so one of the same length moves nothing else.
relabel() {
  local new name
  printf -v new '%-*s' "${#1}" "$2"
  ((${#new} == ${#1})) || { echo "mirror.sh: $2 is longer than $1" >&2; exit 1; }
  for name in "${@:3}"; do LC_ALL=C sed "s/${1//./[.]}/$new/g" "$name" >"$work/$name"; done
}

# Arguments: the directory in the mirror, the file, the file with its checksum, a command that prints the file.
publish() {
  mkdir -p "$mirror/$1"
  "${@:4}" >"$mirror/$1/$2"
  (cd "$mirror/$1" && sha256sum "$2" >"$3")
}
pack() { tar --dereference --transform "s|^|$1|" -I 'gzip -1' -c -C "$work" "${@:2}"; }

version=${labels[kubernetes]}
to=$mirror/release/v$version/bin/linux/$arch
mkdir -p "$to"
for name in kube{let,ctl,adm,-apiserver,-controller-manager,-scheduler,-proxy}; do
  relabel "v${own[kubernetes]}" "v$version" "$name"
  mv "$work/$name" "$to"
  sha256sum <"$to/$name" | head -c 64 >"$to/$name.sha256"
done
printf 'v%s' "$version" | tee "$mirror/release/stable.txt" >"$mirror/release/stable-${version%.*}.txt"

# Arguments: the version, the directory with etcd and etcdutl.
publish_etcd() {
  local name=etcd-v$1-linux-$arch
  publish "etcd-io/etcd/releases/download/v$1" "$name.tar.gz" SHA256SUMS pack "$name/" etcdctl -C "$2" etcd etcdutl
}
relabel "${own[etcd]}" "${labels[etcd]}" etcd etcdutl etcdctl
publish_etcd "${labels[etcd]}" "$work"
shopt -s nullglob
for directory in "$PWD"/etcd-*/; do publish_etcd "$(version_of "$directory/etcd" --version)" "$directory"; done

version=${labels[containerd]}
# Debian's suffix leaves room for a longer number.
printed=$(./containerd --version | grep -Po '\d+\.\d+\.\d+\S*' | sed -n 1p)
suffix=+0000000000
relabel "$printed" "$version${suffix:0:${#printed}-${#version}}" containerd containerd-shim-runc-v2 ctr
name=containerd-static-$version-linux-$arch.tar.gz
publish "containerd/containerd/releases/download/v$version" "$name" "$name.sha256sum" \
  pack bin/ containerd containerd-shim-runc-v2 ctr

relabel "${own[runc]}" "${labels[runc]}" runc
publish "opencontainers/runc/releases/download/v${labels[runc]}" "runc.$arch" runc.sha256sum cat "$work/runc"

version=${labels[cni]}
old=v${own[cni]}
[[ ${own[cni]} != unknown ]] || old='version unknown'
relabel "$old" "v$version" bridge host-local loopback portmap
name=cni-plugins-linux-$arch-v$version.tgz
publish "containernetworking/plugins/releases/download/v$version" "$name" "$name.sha256" pack ./ bridge host-local loopback portmap

relabel "v${own[helm]}" "v${labels[helm]}" helm
echo Apache-2.0 >"$work/LICENSE"
name=helm-v${labels[helm]}-linux-$arch.tar.gz
publish . "$name" "$name.sha256sum" pack "linux-$arch/" helm LICENSE

name=catatonit.$(uname -m)
publish "openSUSE/catatonit/releases/download/v$(version_of ./catatonit --version)" "$name" catatonit.sha256sum cat catatonit
