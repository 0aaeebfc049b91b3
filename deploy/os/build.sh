#!/usr/bin/env bash
# Builds Muster OS for x86-64. Needs root, and Debian's package servers at the first run.
#
#   deploy/os/build.sh [OPTION]...
#
#   --formats LIST       some of raw,iso,pxe,release, with commas (default: all)
#   --out DIR            where to write muster-os-amd64.* (default: dist); files of the same name are replaced
#   --version VERSION    musterd's version with a suffix, such as 0.2.0+os.2 (default: +os. and the commit's date)
#   --drivers SET        all (default), or virtio for a small image that runs only in QEMU and KVM
#   --no-kubernetes      leave Kubernetes and the container runtime out
#   --components DIR     use this result of `musterctl components fetch`
#   --overlay DIR        copy these files over the root
#   --console LIST       the kernel's consoles, with spaces (default: 'tty0 ttyS0,115200')
#   --kernel-args TEXT   add to the kernel's command line
#   --secure-boot DIR    sign for Secure Boot and the TPM, with this result of deploy/os/keys.sh
#   --extension FILE     include this result of deploy/os/extension.sh; may be repeated
#   --emulation          for tests without KVM: faster, and without the kernel's mitigations
#   --key FILE           sign the release with this key (default: that of deploy/package.sh)
#   --unsigned           do not sign it; `musterctl upgrade --image FILE --sign` can
#
# MUSTER_BIN=DIR takes musterd, muster-init, muster-os, muster-initrd, muster-screen and musterctl from DIR instead of
# building them.
set -euo pipefail
shopt -s inherit_errexit
umask 022
fail() { echo "build.sh: $1" >&2 && exit "${2:-1}"; }
usage() { sed -n '2,22s/^# \{0,1\}//p' "$0" >&2 && exit 64; }

repository=$(realpath -- "$(dirname -- "$0")/../..")
all=raw,iso,pxe,release
formats=$all out=$repository/dist version='' drivers=all kubernetes=yes components='' overlay='' arguments='' emulation=''
keys='' extensions=() consoles='tty0 ttyS0,115200'
key=${XDG_CONFIG_HOME:-$HOME/.config}/muster-build/release.key
while (($#)); do
  case $1 in
    --no-kubernetes) kubernetes='' && shift && continue ;;
    --emulation) emulation=yes && shift && continue ;;
    --unsigned) key='' && shift && continue ;;
  esac
  [[ ${2-} ]] || usage
  case $1 in
    --formats) formats=$2 ;;
    --out) out=$(realpath -m -- "$2") ;;
    --version) version=$2 ;;
    --drivers) drivers=$2 ;;
    --components) components=$(realpath -m -- "$2") ;;
    --overlay) overlay=$(realpath -e -- "$2") ;;
    --console) consoles=$2 ;;
    --kernel-args) arguments=$2 ;;
    --secure-boot) keys=$(realpath -m -- "$2") ;;
    --extension) extensions+=("$(realpath -m -- "$2")") ;;
    --key) key=$(realpath -m -- "$2") ;;
    *) usage ;;
  esac
  shift 2
done
[[ $formats =~ ^((${all//,/|})(,|$))+$ ]] || fail "expected --formats with some of $all" 64
[[ $drivers =~ ^(all|virtio)$ ]] || fail 'expected --drivers all or virtio' 64
[[ $version =~ ^([0-9]+\.[0-9]+\.[0-9]+[0-9A-Za-z.+-]*)?$ ]] || fail 'expected a --version such as 0.2.0+os.2' 64
[[ $arguments != *[[:cntrl:]]* ]] || fail 'expected --kernel-args on one line' 64
[[ "$consoles " =~ ^((tty|ttyS|hvc)[0-9]+(,[0-9]+([noe][5-8]?r?)?)?\ )+$ ]] ||
  fail "expected a --console such as 'tty0 ttyS1,115200'" 64
[[ $consoles != *ttyS*ttyS* ]] || fail 'the kernel uses only one serial port: give --console one ttyS' 64
# That is the first, so it gives way to one in --kernel-args.
[[ " $arguments" != *' console=ttyS'* ]] || consoles=$(sed -E 's/ ?ttyS\S+//' <<<"$consoles")
[[ $key != "$out"/* && $key != "$repository"/* ]] ||
  fail 'the key would be published with the images or the source: give another --key' 64
for name in db.key db.crt pcr.key pcr.pub PK.auth KEK.auth db.auth; do
  [[ ! $keys || -r $keys/$name ]] || fail "$keys has no $name: deploy/os/keys.sh DIR makes the keys" 64
done
[[ $(uname -m) == x86_64 ]] || fail 'Muster OS is built on x86-64, for x86-64'
((EUID == 0)) || fail 'it enters a Debian tree: run it as root'
bin=${MUSTER_BIN:+$(realpath -m -- "$MUSTER_BIN")}

cd "$repository"
# shellcheck source=deploy/common.sh
. deploy/common.sh
# shellcheck source=deploy/os/debian.sh
. deploy/os/debian.sh
# shellcheck source=deploy/os/extensions.sh
. deploy/os/extensions.sh
# shellcheck source=deploy/package/licences.sh
. deploy/package/licences.sh
export SOURCE_DATE_EPOCH=${SOURCE_DATE_EPOCH:-$(git log -1 --format=%ct)}
need_cargo
deploy/prerequisites.sh gcc libc6-dev binutils jq curl ca-certificates

if [[ ! $bin ]]; then
  cargo_home=${CARGO_HOME:-$HOME/.cargo} bin=$PWD/target/release
  step 'programs' env CARGO_ENCODED_RUSTFLAGS="--remap-path-prefix=$PWD=/muster"$'\x1f'"--remap-path-prefix=$cargo_home=/cargo" \
    cargo build --locked --release --target-dir target -p musterd -p musterctl -p muster-boot -p muster-os -p muster-screen
fi
if [[ ! $components ]]; then
  components=$PWD/target/os/components${kubernetes:+-kubernetes} only=(--only 'etcd,etcdutl')
  [[ ! $kubernetes ]] || only=()
  MUSTER_BIN=$bin step 'components' deploy/components.sh "$components" "${only[@]}"
fi
step "Debian's files" debian_tree

mkdir -p "$out"
work=$(mktemp -d "$PWD/target/os/build.XXXXXX")
trap 'rm -rf --one-file-system -- "$work"' EXIT
own=$work/own
mkdir -p "$own"/usr/{bin,lib/muster,share/muster,share/doc/muster/licenses} "$work"/{made,release,overlay,own-initrd}
for name in musterd muster-init muster-os muster-screen; do strip -o "$own/usr/bin/$name" "$bin/$name"; done
programs=(etcd etcdutl) staged=(kube-apiserver kube-controller-manager kube-scheduler kube-proxy kubelet)
[[ ! $kubernetes ]] ||
  programs+=("${staged[@]}" containerd containerd-shim-runc-v2 ctr runc catatonit bridge host-local loopback portmap)
for name in "${programs[@]}"; do install "$components/$name" "$own/usr/lib/muster"; done
install -D -m 0644 deploy/kubernetes/pods.conf "$own/usr/lib/systemd/system/cri-containerd-.scope.d/50-muster.conf"
if [[ $keys ]]; then
  install -D -m 0644 "$keys/pcr.pub" "$own/usr/lib/muster-os/pcr.pub"
  strip -o "$work/own-initrd/init" "$bin/muster-initrd"
fi
stage_extensions "$own" "$keys" "${extensions[@]}"
[[ ! $overlay ]] || cp -a "$overlay/." "$work/overlay"

{ read -r _ musterd && read -r _ _ level; } < <("$bin/musterd" --version)
if [[ ! $version ]]; then
  version=$musterd+os.$(date -u -d "@$SOURCE_DATE_EPOCH" +%Y%m%d%H%M)
  [[ ! $kubernetes ]] || version+=.k8s.$("$components/kubelet" --version | grep -Po 'v\K[0-9.]+')
fi
jq --args 'map(select(.files | any(IN($ARGS.positional[]))))' "${programs[@]}" <"$components/components.json" \
  >"$own/usr/lib/muster/components.json"
stage_licences "$own" x86_64-unknown-linux-gnu musterd muster-boot muster-os muster-screen

# The tree stays as it is: it is mounted read-only, in a namespace.
# shellcheck disable=SC2016 # the inner shell expands them
step "image $version" unshare --mount sh -ec 'mount --bind -o ro "$1" "$1" && mount --bind "$2" "$1/mnt" &&
  mount --bind -o ro deploy/os "$1/srv" && mount -t tmpfs tmpfs "$1/tmp" && mount --rbind /dev "$1/dev" &&
  mount -t proc proc "$1/proc" && { [ -z "$3" ] || mount --bind -o ro "$3" "$1/opt"; } &&
  tree=$1 && shift 3 && exec chroot "$tree" env -i "$@" /srv/assemble.sh' \
  sh "$debian" "$work" "$keys" keys="${keys:+/opt}" \
  PATH=/usr/sbin:/usr/bin TMPDIR=/mnt SOURCE_DATE_EPOCH="$SOURCE_DATE_EPOCH" version="$version" \
  level="$level" formats="$formats" drivers="$drivers" consoles="$consoles" arguments="$arguments" emulation="$emulation" \
  etcd="$("$components/etcd" --version | sed -n 's/^etcd Version: //p')"

if [[ $formats == *release* ]]; then
  release=$work/made/muster-os-amd64.release
  # A node copies these apart from the image, to upgrade Kubernetes in stages.
  for name in "${staged[@]}"; do [[ ! $kubernetes ]] || ln "$own/usr/lib/muster/$name" "$work/release"; done
  "$bin/musterctl" release build "$work/release" "$release" -o json >/dev/null
  if [[ $key && ! -e $key ]]; then
    deploy/prerequisites.sh minisign
    (umask 077 && mkdir -p "${key%/*}" && minisign -G -W -s "$key" -p "$key.pub" >/dev/null)
    echo "created the signing key $key: back it up, because clusters will trust only its releases"
  fi
  [[ ! $key ]] || "$bin/musterctl" release sign "$release" --key "$key" -o json >/dev/null
fi
chmod 0644 "$work"/made/*
mv -f -t "$out" -- "$work"/made/*
printf '\n%s\n' "$out:" && cd "$out" && ls -sh1 muster-os-amd64.*
