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

# Fills target/emulation with optimised programs for Muster OS, and with the musterctl of MUSTER_BIN.
prepare_emulation() {
  env -u RUSTC_WORKSPACE_WRAPPER cargo build --locked --profile emulation --target-dir target -p musterd -p muster-boot -p muster-os -p muster-screen
  ln -sf "$(realpath "${MUSTER_BIN:-target/debug}")/musterctl" target/emulation
}
