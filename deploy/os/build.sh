#!/usr/bin/env bash
# Builds Muster OS. Needs root, and Debian's package servers at the first run.
#
#   deploy/os/build.sh [OPTION]...
#
#   --architecture A     amd64 or arm64 (default: this machine's)
#   --formats LIST       some of raw,iso,pxe,release, with commas (default: all)
#   --out DIR            where to write muster-os-A.* (default: dist); files of the same name are replaced
#   --version VERSION    musterd's version with a suffix, such as 0.2.0+os.2 (default: +os. and the commit's date)
#   --drivers SET        all (default), or virtio for a small image that runs only in QEMU and KVM
#   --kubernetes VERSION   upstream's builds of this version, such as 1.37, 1.37.4 or stable (default: deploy/components.yaml)
#   --lock FILE          the components of an earlier build, by its components-A.lock
#   --no-kubernetes      leave Kubernetes and the container runtime out
#   --components DIR     use this result of `musterctl components fetch`
#   --overlay DIR        copy these files over the root
#   --console LIST       the kernel's consoles, with spaces (default: 'tty0 ttyS0,115200', and ttyAMA0 on arm64)
#   --kernel-args TEXT   add to the kernel's command line
#   --secure-boot DIR    sign for Secure Boot and the TPM, with this result of deploy/os/keys.sh
#   --extension NAME     include amd-graphics, intel-graphics, lvm, multipath, open-iscsi or qemu-guest-agent, or a
#                        file NAME.raw of deploy/os/extension.sh; may be repeated
#   --emulation          for tests without KVM: faster, and without the kernel's mitigations
#   --key FILE           sign the release with this key (default: that of deploy/package.sh). If only FILE.pub exists,
#                        nothing is signed.
#   --unsigned           do not sign it; `musterctl upgrade --image FILE --sign` can
#
# MUSTER_BIN=DIR takes musterd, muster-init, muster-os, muster-initrd, muster-screen and musterctl from DIR instead of
# building them.
set -euo pipefail
shopt -s inherit_errexit
umask 022
fail() { echo "build.sh: $1" >&2 && exit "${2:-1}"; }
usage() { sed -n '2,/^set /s/^# \{0,1\}//p' "$0" >&2 && exit 64; }

repository=$(realpath -- "$(dirname -- "$0")/../..")
# shellcheck source=deploy/common.sh
. "$repository/deploy/common.sh"
# shellcheck source=deploy/os/extensions.sh
. "$repository/deploy/os/extensions.sh"
all=raw,iso,pxe,release
formats=$all out=$repository/dist version='' drivers=all kubernetes=yes components='' overlay='' arguments='' emulation=''
keys='' extensions=() ready=() consoles='' architecture='' kubernetes_version='' lock=''
key=$(default_key)
while (($#)); do
  case $1 in
    --no-kubernetes) kubernetes='' && shift && continue ;;
    --emulation) emulation=yes && shift && continue ;;
    --unsigned) key='' && shift && continue ;;
  esac
  [[ ${2-} ]] || usage
  case $1 in
    --architecture) architecture=$2 ;;
    --kubernetes) kubernetes_version=$2 ;;
    --lock) lock=$(realpath -m -- "$2") ;;
    --formats) formats=$2 ;;
    --out) out=$(realpath -m -- "$2") ;;
    --version) version=$2 ;;
    --drivers) drivers=$2 ;;
    --components) components=$(realpath -m -- "$2") ;;
    --overlay) overlay=$(realpath -e -- "$2") ;;
    --console) consoles=$2 ;;
    --kernel-args) arguments=$2 ;;
    --secure-boot) keys=$(realpath -m -- "$2") ;;
    --extension) if is_extension_name "$2"; then ready+=("$2"); else extensions+=("$(realpath -m -- "$2")"); fi ;;
    --key) key=$(realpath -m -- "$2") ;;
    *) usage ;;
  esac
  shift 2
done
use_architecture "$architecture" || fail 'expected --architecture amd64 or arm64' 64
check_component_options
[[ $kubernetes || ! $kubernetes_version ]] || fail 'with --no-kubernetes, leave out --kubernetes' 64
for name in "${ready[@]}"; do read_ready_extension "$name"; done
if [[ ! $consoles ]]; then
  consoles='tty0 ttyS0,115200'
  [[ $architecture != arm64 ]] || consoles+=' ttyAMA0,115200'
fi
[[ $formats =~ ^((${all//,/|})(,|$))+$ ]] || fail "expected --formats with some of $all" 64
[[ $drivers =~ ^(all|virtio)$ ]] || fail 'expected --drivers all or virtio' 64
[[ $version =~ ^([0-9]+\.[0-9]+\.[0-9]+[0-9A-Za-z.+-]*)?$ ]] || fail 'expected a --version such as 0.2.0+os.2' 64
[[ $arguments != *[[:cntrl:]]* ]] || fail 'expected --kernel-args on one line' 64
[[ "$consoles " =~ ^((tty|ttyS|ttyAMA|hvc)[0-9]+(,[0-9]+([noe][5-8]?r?)?)?\ )+$ ]] ||
  fail "expected a --console such as 'tty0 ttyS1,115200'" 64
[[ $consoles != *ttyS*ttyS* ]] || fail 'the kernel uses only one serial port: give --console one ttyS' 64
# That is the first, so it gives way to one in --kernel-args.
[[ " $arguments" != *' console=ttyS'* ]] || consoles=$(sed -E 's/ ?ttyS\S+//' <<<"$consoles")
[[ $key != "$out"/* && $key != "$repository"/* ]] ||
  fail 'the key would be published with the images or the source: give another --key' 64
for name in db.key db.crt pcr.key pcr.pub PK.auth KEK.auth db.auth; do
  [[ ! $keys || -r $keys/$name ]] || fail "$keys has no $name: deploy/os/keys.sh DIR makes the keys" 64
done
# The secret half is kept elsewhere, and a new key must not replace the public half.
[[ ! $key || -e $key || ! -e $key.pub ]] || key=''
((EUID == 0)) || fail 'it enters a Debian tree: run it as root'
bin=${MUSTER_BIN:+$(realpath -m -- "$MUSTER_BIN")}

cd "$repository"
# shellcheck source=deploy/os/debian.sh
. deploy/os/debian.sh
# shellcheck source=deploy/package/licences.sh
. deploy/package/licences.sh
export SOURCE_DATE_EPOCH=${SOURCE_DATE_EPOCH:-$(git log -1 --format=%ct)}
need_cargo
deploy/prerequisites.sh gcc libc6-dev binutils jq
need_cross_tools

if [[ ! $bin ]]; then
  cargo_home=${CARGO_HOME:-$HOME/.cargo} bin=$PWD/target/$target/release
  need_rust_target
  step 'programs' env CARGO_ENCODED_RUSTFLAGS="--remap-path-prefix=$PWD=/muster"$'\x1f'"--remap-path-prefix=$cargo_home=/cargo" \
    cargo build --locked --release --target "$target" --target-dir target -p musterd -p musterctl -p muster-boot -p muster-os -p muster-screen
fi
if [[ ! $components ]]; then
  only=(--only 'etcd,etcdutl')
  [[ ! $kubernetes ]] || only=()
  step 'components' fetch_components "$bin/musterctl" "$PWD/target/os/components${kubernetes:+-kubernetes}" "${only[@]}"
fi
step "Debian's files" debian_tree

mkdir -p "$out"
work=$(mktemp -d "$PWD/target/os/build.XXXXXX")
trap 'rm -rf --one-file-system -- "$work"' EXIT
own=$work/own
mkdir -p "$own"/usr/{bin,lib/muster,share/muster,share/doc/muster/licenses} "$work"/{made,release,overlay,own-initrd}
for name in musterd muster-init muster-os muster-screen; do strip_program "$bin/$name" "$own/usr/bin/$name"; done
programs=(etcd etcdutl)
[[ ! $kubernetes ]] ||
  programs+=(kube-apiserver kube-controller-manager kube-scheduler kube-proxy kubelet
    containerd containerd-shim-runc-v2 ctr runc catatonit bridge host-local loopback portmap)
[[ ! $kubernetes || ! -e $components/helm ]] || programs+=(helm)
for name in "${programs[@]}"; do
  check_architecture "$components/$name"
  install "$components/$name" "$own/usr/lib/muster"
done
install -D -m 0644 deploy/kubernetes/pods.conf "$own/usr/lib/systemd/system/cri-containerd-.scope.d/50-muster.conf"
if [[ $keys ]]; then
  install -D -m 0644 "$keys/pcr.pub" "$own/usr/lib/muster-os/pcr.pub"
  strip_program "$bin/muster-initrd" "$work/own-initrd/init"
fi
for name in "${ready[@]}"; do
  step "extension $name" deploy/os/extension.sh "$name" --architecture "$architecture" --out "$work/ready" ${keys:+--secure-boot "$keys"} |
    sed '/^Wrote /,/build.sh/d'
  extensions+=("$work/ready/$name.raw")
done
stage_extensions "$own" "$keys" "${extensions[@]}"
[[ ! $overlay ]] || cp -a "$overlay/." "$work/overlay"

{ read -r _ musterd && read -r _ _ level; } < <(run_program "$bin/musterd" --version)
if [[ ! $version ]]; then
  version=$musterd+os.$(date -u -d "@$SOURCE_DATE_EPOCH" +%Y%m%d%H%M)
  [[ ! $kubernetes ]] || version+=.k8s.$(component_version kubelet)
fi
jq --args 'map(select(.files | any(IN($ARGS.positional[]))))' "${programs[@]}" <"$components/components.json" \
  >"$own/usr/lib/muster/components.json"
stage_licences "$own" "$target" musterd muster-boot muster-os muster-screen

step "image $version" in_debian "$work" "$keys" assemble.sh keys="${keys:+/opt}" SOURCE_DATE_EPOCH="$SOURCE_DATE_EPOCH" \
  version="$version" level="$level" formats="$formats" drivers="$drivers" consoles="$consoles" arguments="$arguments" \
  emulation="$emulation" etcd="$(component_version etcd)"

if [[ $formats == *release* ]]; then
  release=$work/made/muster-os-$architecture.release options=()
  [[ ! $kubernetes ]] || options=(--kubernetes-version "$(component_version kubelet)")
  cp "$own/usr/lib/muster/components.json" "$work/release"
  run_program "$bin/musterctl" release build "$work/release" "$release" "${options[@]}" -o json >/dev/null
  if [[ $key && ! -e $key ]]; then
    deploy/prerequisites.sh minisign
    (umask 077 && mkdir -p "${key%/*}" && minisign -G -W -s "$key" -p "$key.pub" >/dev/null)
    echo "created the signing key $key: back it up, because clusters will trust only its releases"
  fi
  [[ ! $key ]] || run_program "$bin/musterctl" release sign "$release" --key "$key" -o json >/dev/null
fi
keep_lock "$work/made"
chmod 0644 "$work"/made/*
mv -f -t "$out" -- "$work"/made/*
printf '\n%s\n' "$out:" && cd "$out" && ls -sh1 "muster-os-$architecture".*
