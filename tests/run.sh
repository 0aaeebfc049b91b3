#!/usr/bin/env bash
# Runs every check of the project but rustdoc, which check.sh has. Needs a Debian machine with Rust, and root
# for network namespaces.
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
# A failure names its condition. Backtraces would push that out of a shortened log. Without them, line tables only
# make the build longer.
export RUST_BACKTRACE=0 CARGO_PROFILE_DEV_DEBUG=0
# Property tests draw the same cases each time, so that a commit passes or fails by its content.
# soak.sh, and a test run by hand, draw others.
export PROPTEST_RNG_SEED=2026
export MUSTER_BIN=$PWD/target/debug
# The whole workspace at once: see check.sh.
first=(--bins)
for subject in tests/e2e/*/; do first+=(--test "$(basename "$subject")"); done
lab='package(muster-tests) & kind(test)'
step 'build and clippy' cargo build --locked --workspace "${first[@]}"
# With these two lists nextest needs no Cargo, and so does not wait for another build.
cargo metadata --locked --format-version 1 --all-features --no-deps >target/packages.json
list_tests() {
  cargo nextest list --locked --workspace --list-type binaries-only --message-format json "$@" >target/tests.json
}
list_tests "${first[@]:1}"
# Each test in a process of its own, with a time limit. Every failure is shown, not only the first.
run_tests() {
  in_memory cargo nextest run --cargo-metadata target/packages.json --binaries-metadata target/tests.json \
    --profile ci -E "$1"
}

# Begins with the oldest version, unless the user has chosen one.
upgrade_kubernetes() {
  [[ ${MUSTER_KUBERNETES:-} ]] || local -x MUSTER_PREPARED=kubernetes-oldest
  run_tests 'binary(kubernetes) & test(/^upgrade::/)'
}

step 'floods' run_tests 'test(/^floods::/)'

# Kubernetes leaves the processors idle half of the time, and the lab a tenth. The other builds use that.
in_background target/background.log tests/other-versions.sh
[[ ${MUSTER_KUBERNETES:-} ]] || step 'Kubernetes 1.20' tests/kubernetes-versions.sh oldest --prepare
step 'tests of Kubernetes' run_tests 'binary(kubernetes) & not test(/^upgrade::/)'
step 'drivers' tests/drivers.sh
step 'download' tests/download.sh
step 'build of other versions' finish_background target/background.log

in_background target/background.log sh -ec 'cargo build --locked --workspace --all-targets
  tests/defects.sh future-certificate-kept; tests/defects.sh text-reverses-terminal'
step 'upgrade of Kubernetes' upgrade_kubernetes
step 'demo' in_memory deploy/demo.sh --upgrade --check
step 'demo with Kubernetes' in_memory deploy/demo.sh --kubernetes --check
step 'tests of the lab' run_tests "$lab & not (binary(kubernetes) | test(/^floods::/))"
step 'build of the other tests, two defects of the past' finish_background target/background.log

list_tests
# Not next to the lab: some have time limits of a second.
step 'unit, model and store tests' run_tests "not ($lab)"
printf '\nall checks passed in %d minutes\n' "$((SECONDS / 60))"
