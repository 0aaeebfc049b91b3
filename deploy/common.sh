# shellcheck shell=bash
# Shared by the scripts that build Muster; sourced, from the root of the workspace.

export CARGO_TERM_COLOR=${CARGO_TERM_COLOR:-never}

step() {
  printf '\n== %s\n' "$1"
  shift
  local from=$SECONDS
  "$@"
  printf '== done in %ds\n' "$((SECONDS - from))"
}

need_cargo() {
  command -v cargo >/dev/null || { echo "${0##*/}: Rust is missing: install it with rustup" >&2; exit 1; }
}

# Installs a Cargo subcommand unless one that is new enough is there: name, version, oldest version.
# Built without link-time optimisation, which takes several times as long and buys nothing here.
cargo_tool() {
  local name=$1 version=$2 minimum=$3 found
  found=$(cargo "${name#cargo-}" --version 2>/dev/null | grep -oE -m1 '[0-9]+(\.[0-9]+)+' | head -n 1) || found=
  [[ $found && $(printf '%s\n' "$minimum" "$found" | sort -V | head -n 1) == "$minimum" ]] && return
  echo "installing $name $version${found:+ (found $found)}"
  CARGO_PROFILE_RELEASE_LTO=off CARGO_PROFILE_RELEASE_CODEGEN_UNITS=16 CARGO_PROFILE_RELEASE_OPT_LEVEL=1 \
    cargo install --locked --quiet --force "$name" --version "$version"
}

# Sets `architecture`, `machine` and `target` to Debian's, the kernel's and Rust's name of amd64 or arm64, and `native` to
# Debian's name of this machine's. Fails for another name.
use_architecture() {
  native=$(dpkg --print-architecture) architecture=${1:-$(dpkg --print-architecture)}
  case $architecture in
    amd64) machine=x86_64 ;;
    arm64) machine=aarch64 ;;
    *) return 1 ;;
  esac
  target=$machine-unknown-linux-gnu
}

# Prints the architecture of a program: e_machine in elf(5).
architecture_of() {
  case $(od -An -tx1 -j18 -N2 -- "$1" 2>/dev/null) in
    ' 3e 00') echo amd64 ;;
    ' b7 00') echo arm64 ;;
  esac
}

check_architecture() {
  [[ -f $1 ]] || fail "$1 is missing"
  [[ $(architecture_of "$1") == "$architecture" ]] || fail "$1 is no program for $architecture: give another --architecture"
}

# Copies a program of the architecture without its symbols: the program, the copy.
strip_program() {
  check_architecture "$1"
  "$machine-linux-gnu-strip" -o "$2" "$1"
}

# Installs what links, strips and runs programs of the architecture.
need_cross_tools() {
  [[ $architecture == "$native" ]] ||
    deploy/prerequisites.sh "gcc-${machine/_/-}-linux-gnu" "libc6-dev-$architecture-cross" qemu-user-static
}

# Runs a program of this machine's architecture or of the chosen one.
run_program() {
  local emulator=()
  # The loader would prefer a libc that Debian has installed for that architecture, and hang with it.
  [[ $architecture == "$native" || $(architecture_of "$1") != "$architecture" ]] ||
    emulator=("qemu-$machine-static" -L "/usr/$machine-linux-gnu" -E "LD_LIBRARY_PATH=/usr/$machine-linux-gnu/lib")
  "${emulator[@]}" "$@"
}

# Lets Cargo build for the architecture.
need_rust_target() {
  need_cross_tools
  export "CARGO_TARGET_${machine^^}_UNKNOWN_LINUX_GNU_LINKER=$machine-linux-gnu-gcc"
  [[ -d $(rustc --print target-libdir --target "$target") ]] || timeout 5m rustup target add "$target" ||
    fail "Rust has no standard library for $target: run \`rustup target add $target\` with access to rustup's server"
}

# Refuses more than one of --components, --kubernetes and --lock, and their bad values. They are in `components`,
# `kubernetes_version` and `lock`.
# shellcheck disable=SC2154
check_component_options() {
  [[ ${components:+x}${kubernetes_version:+x}${lock:+x} != xx* ]] || fail 'give only one of --components, --kubernetes and --lock' 64
  [[ $kubernetes_version =~ ^(stable|v?[0-9]+\.[0-9]+(\.[0-9]+)?)?$ ]] || fail 'expected a --kubernetes such as 1.37, 1.37.4 or stable' 64
  [[ ! $lock || -f $lock ]] || fail "$lock is no file: --lock takes the components-$architecture.lock of an earlier build"
  [[ ! $components || -f $components/components.json ]] ||
    fail "$components has no components.json: fill it with \`musterctl components fetch\`"
}

# Fetches what those options ask for, and sets `components`: musterctl, the start of the directory's name, further options.
fetch_components() {
  local source=(--from deploy/components.yaml) choice=''
  [[ ! $kubernetes_version ]] || source=(--kubernetes "$kubernetes_version") choice=-$kubernetes_version
  [[ ! $lock ]] || source=(--from "$lock") choice=-lock-$(sha256sum <"$lock" | cut -c 1-12)
  components=$2-$architecture$choice
  deploy/prerequisites.sh curl ca-certificates
  run_program "$1" components fetch "$components" --architecture "$machine" "${source[@]}" "${@:3}" >/dev/null
}

# Prints the version of the component that has this file.
component_version() { jq -er --arg file "$1" 'first(.[] | select(.files | index($file)).version)' "$components/components.json"; }

# Copies the record from which --lock repeats a build into a directory.
keep_lock() { [[ ! -e $components/components.lock ]] || cp "$components/components.lock" "$1/components-$architecture.lock"; }

default_key() { echo "${XDG_CONFIG_HOME:-$HOME/.config}/muster-build/release.key"; }

# Writes SHA256SUMS for all files of a directory, and signs it if the secret key exists: the directory, the key, the version.
write_checksums() (
  cd "$1" || exit
  rm -f SHA256SUMS SHA256SUMS.minisig
  sums=$(find . -maxdepth 1 -type f -printf '%P\0' | LC_ALL=C sort -z | xargs -0 sha256sum --)
  printf '%s\n' "$sums" >SHA256SUMS
  [[ ! -e $2 ]] || minisign -S -s "$2" -m SHA256SUMS -t "Muster $3" </dev/null
)

# Builds optimised programs for Muster OS, beside the musterctl of MUSTER_BIN. They go to target/emulation, or with an
# architecture to target/TARGET/emulation.
prepare_emulation() (
  options=() directory=target/emulation
  if (($#)); then
    use_architecture "$1"
    need_rust_target
    options=(--target "$target") directory=target/$target/emulation
  fi
  cargo build --locked --profile emulation --target-dir target "${options[@]}" \
    -p musterd -p muster-boot -p muster-os -p muster-screen
  ln -sf "$(realpath "${MUSTER_BIN:-target/debug}")/musterctl" "$directory"
)
