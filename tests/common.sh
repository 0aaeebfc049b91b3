# shellcheck shell=bash
# Shared by tests/*.sh; sourced, from the root of the workspace.

export RUSTDOCFLAGS='-D warnings'
# The shared build, in which a warning of rustc or clippy is an error.
# shellcheck disable=SC2034 # for check.sh and run.sh
strict_cargo=(env CARGO_BUILD_WARNINGS=deny deploy/cargo.sh)

# The tools of `cargo install`. An installed one is used if it is not older than the second version;
# otherwise the first is built.
nextest_version=0.9.151 nextest_minimum=0.9.114
# shellcheck disable=SC2034 # for advisories.sh
deny_version=0.20.2 deny_minimum=0.19.0

# shellcheck source=deploy/common.sh
. deploy/common.sh

need_root() {
  ((EUID == 0)) || { echo "${0##*/}: the lab makes network namespaces: run it as root" >&2; exit 1; }
}

tools() {
  cargo_tool cargo-nextest "$nextest_version" "$nextest_minimum"
}

format_check() { step 'format' cargo fmt --all --check; }

# Checks every script, also those without an ending.
shell_check() {
  local scripts
  mapfile -t scripts < <(
    find . \( -path './target*' -o -name .git -o -name corpus \) -prune -o -type f \( -name '*.sh' -o -executable \) \
      -exec grep -lE '^#!.*[/ ](ba)?sh$|^# shellcheck shell=' {} +
  )
  step 'shellcheck' shellcheck --external-sources "${scripts[@]}"
}

# Runs a command with its temporary files in memory. Otherwise all nodes of all tests share one disk, whose stalls
# cause elections and errors that no test asked for. Tests of disks make their own file systems.
# /dev/shm is private too: libfaketime leaves files there for each process that is killed.
in_memory() {
  local directory status=0
  directory=$(mktemp -d /tmp/m.XXXX)
  # shellcheck disable=SC2016 # the inner shell expands it
  MUSTER_LAB_LOGS=${MUSTER_LAB_LOGS:-/tmp} TMPDIR=$directory \
    unshare --mount sh -c 'mount -t tmpfs tmpfs "$TMPDIR" && mount -t tmpfs tmpfs /dev/shm && exec "$@"' sh "$@" ||
    status=$?
  rmdir "$directory"
  return "$status"
}

# The needs of the suites in suites.sh. Each is quick if it has run before.
prepare_tools() {
  deploy/prerequisites.sh gcc libc6-dev git util-linux
  tools
}

prepare_lab() {
  deploy/prerequisites.sh age etcd-server etcd-client minisign openssl iproute2 nftables strace procps e2fsprogs mount \
    apache2-utils curl docker-registry faketime jq socat tmux zstd vde-switch vde-wirefilter
}

prepare_shells() { deploy/prerequisites.sh zsh fish; }

prepare_monitoring() { deploy/prerequisites.sh prometheus rsyslog; }

prepare_scanners() { deploy/prerequisites.sh nmap ngtcp2-client tshark; }

prepare_newer_etcd() { deploy/components.sh target/etcd-3.5 --only etcd,etcdutl,etcdctl; }

prepare_s3() { "${MUSTER_BIN:-target/debug}/musterctl" components fetch target/s3 --from tests/tools.yaml --only weed >/dev/null; }

# With post-quantum keys, which Debian 13's lacks.
prepare_age() { unpack_packages testing target/age age; }

prepare_python_client() {
  deploy/prerequisites.sh python3-venv
  tests/python-client.sh
}

# Some tests run the host's container runtime or pod network.
prepare_host_runtime() {
  deploy/prerequisites.sh containernetworking-plugins catatonit
  # Debian's would replace the one of Docker's own packages.
  command -v containerd >/dev/null || deploy/prerequisites.sh containerd
}

prepare_kubernetes() {
  prepare_host_runtime
  deploy/kubernetes/prepare.sh
}

# The reference for the cluster's DNS. Its package has the older format of conda, which components.sh does not read.
prepare_coredns() (
  [[ ! -x target/coredns/coredns ]] || exit 0
  deploy/prerequisites.sh curl ca-certificates bzip2
  work=$(mktemp -d)
  trap 'rm -rf "$work"' EXIT
  curl -fsSL --retry 3 -o "$work/package" https://conda.anaconda.org/conda-forge/linux-64/coredns-1.8.4-ha8f183a_0.tar.bz2 &&
    sha256sum --check --quiet <<<"c08a38880c25d4e5ac2be81f308530d3be55a25b7ee6cbeea67552a449273c7e $work/package" &&
    tar -C "$work" -xjf "$work/package" bin/coredns &&
    install -D "$work/bin/coredns" target/coredns/coredns
)

# For tests/e2e/disk/rollback/guest.sh. The kernel is only unpacked, because installing it would change how this machine boots.
prepare_guest() (
  deploy/prerequisites.sh qemu-system-x86 qemu-utils busybox-static kmod binutils
  [[ ! -d target/guest-kernel ]] || exit 0
  rm -rf target/guest-kernel.new
  unpack_packages bookworm target/guest-kernel.new '?reverse-depends(?exact-name(linux-image-cloud-amd64))'
  depmod -b target/guest-kernel.new "$(ls target/guest-kernel.new/lib/modules)"
  mv target/guest-kernel.new target/guest-kernel
)

prepare_dns_clients() { deploy/prerequisites.sh nginx-light haproxy; }

prepare_kubernetes_clients() { deploy/prerequisites.sh apache2-utils bind9-dnsutils docker-registry rclone fuse3; }

# The upgrade ends at the usual version. One that the user has chosen is upgraded to a relabelled copy.
prepare_two_minors() {
  if [[ ${MUSTER_KUBERNETES:-} ]]; then
    prepare_kubernetes
  else
    tests/kubernetes-versions.sh upgrade --prepare
    export MUSTER_PREPARED=kubernetes-upgrade MUSTER_KUBERNETES_NEXT=$PWD/target/kubernetes
  fi
}

# Installs everything that the soak needs.
prerequisites() {
  local need
  for need in tools lab shells scanners newer_etcd python_client kubernetes kubernetes_clients coredns dns_clients; do "prepare_$need"; done
}

# Sets `apt` to an apt-get that knows only these packages or sources (deb, deb-src) of a suite of Debian. Its lists are
# in the directory, so the machine's configuration stays as it is.
private_apt() {
  local type=$1 suite=$2 work=$3 keys=/usr/share/keyrings/debian-archive-keyring.gpg
  mkdir -p "$work/lists/partial"
  echo "$type [signed-by=$keys] http://deb.debian.org/debian $suite main" >"$work/sources"
  apt=(apt-get -qq -o "Dir::Etc::SourceList=$work/sources" -o Dir::Etc::SourceParts=- -o Dir::Cache::pkgcache=
    -o Dir::Cache::srcpkgcache= -o "Dir::State::Lists=$work/lists" -o Dir::State::status=/dev/null
    -o APT::Sandbox::User=root)
  "${apt[@]}" update
}

# Unpacks packages of another suite of Debian into a new directory, unless that exists: suite, directory, packages.
unpack_packages() (
  [[ ! -d $2 ]] || exit 0
  work=$(mktemp -d) to=$(realpath -m "$2")
  trap 'rm -rf "$work"' EXIT
  private_apt deb "$1" "$work"
  cd "$work" || exit
  "${apt[@]}" download "${@:3}"
  for package in *.deb; do dpkg-deb -x "$package" root; done
  mkdir -p "${to%/*}"
  mv root "$to"
)
