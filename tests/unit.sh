#!/usr/bin/env bash
# Runs unit tests after an edit, in the build of tests/check.sh. It compiles no program and no integration test, and a
# warning does not stop it. The arguments are those of `cargo nextest run`:
#
#   tests/unit.sh healing::                the tests with this text in their names
#   tests/unit.sh -E 'package(musterd)'    the tests of one crate
set -euo pipefail
cd "$(dirname "$0")/.."
# shellcheck source=tests/common.sh
. tests/common.sh

need_cargo
tools
# The two excluded crates link the daemon, which Cargo would then compile twice. They enable no feature of a
# dependency that the others do not, so the build stays the same. The few tests of daemon/src/main.rs are left to
# check.sh for the same reason.
exec deploy/cargo.sh nextest run --exclude muster-tests --exclude muster-bench \
  --lib --bin musterctl --bin muster-initrd --bin muster-os --bin muster-screen "$@"
