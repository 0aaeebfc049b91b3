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

# Fills target/emulation with optimised programs for Muster OS, and with the musterctl of MUSTER_BIN.
prepare_emulation() {
  env -u RUSTC_WORKSPACE_WRAPPER cargo build --locked --profile emulation --target-dir target -p musterd -p muster-boot -p muster-os -p muster-screen
  ln -sf "$(realpath "${MUSTER_BIN:-target/debug}")/musterctl" target/emulation
}
