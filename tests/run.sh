#!/usr/bin/env bash
# Runs every check of the project but rustdoc, which check.sh has, on a Debian machine with Rust, as root (for network namespaces).
# Never writes to the tree. A missing prerequisite is a failure; nothing is skipped.
set -euo pipefail
cd "$(dirname "$0")/.."
# shellcheck source=tests/common.sh
. tests/common.sh

need_root
need_cargo
prerequisites
format_check
advisories
# clippy-driver is rustc with more lints, so one pass compiles and checks. A separate `cargo clippy` would
# check every dependency once more, and so would rustdoc, which only check.sh runs.
export RUSTC_WORKSPACE_WRAPPER=clippy-driver CLIPPY_ARGS=-Dwarnings
# Nothing here is built twice with a small change. Compiling for that takes a tenth longer, and
# other-versions.sh could not use the result.
export CARGO_INCREMENTAL=0
# The whole workspace at once: see check.sh.
step 'build and clippy' cargo build --locked --workspace --all-targets
step 'other versions' tests/other-versions.sh
step 'defects of the past: two quick ones' tests/defects.sh future-certificate-kept text-reverses-terminal
# Property tests draw the same cases each time, so that a commit passes or fails by its content.
# soak.sh, and a test run by hand, draw others.
export PROPTEST_RNG_SEED=2026
# A failure names its condition. Backtraces would push that out of a shortened log.
export RUST_BACKTRACE=0
# Each test in a process of its own, with a time limit. Every failure is shown, not only the first.
step 'unit, model, store and lab tests' in_memory cargo nextest run --locked --workspace --profile ci
step 'demo' in_memory env MUSTER_BIN="$PWD/target/debug" deploy/demo.sh --upgrade --check
step 'demo with Kubernetes' in_memory env MUSTER_BIN="$PWD/target/debug" deploy/demo.sh --kubernetes --check
printf '\nall checks passed in %d minutes\n' "$((SECONDS / 60))"
