#!/usr/bin/env bash
# The checks before each commit: format, clippy, rustdoc, dependency rules, unit and in-process tests,
# and the rules of the source tree. Without root, in about five minutes once the workspace is built.
# tests/unit.sh runs chosen unit tests sooner.
#
# Not part of it: the tests that .config/nextest.toml leaves out of the profile `default`, because they
# need root or start whole clusters. `tests/run.sh --all` runs them.
set -euo pipefail
cd "$(dirname "$0")/.."
# shellcheck source=tests/common.sh
. tests/common.sh

need_cargo
step 'prerequisites' deploy/prerequisites.sh --no-sudo \
  age etcd-server etcd-client minisign openssl gcc libc6-dev procps shellcheck strace util-linux zstd
step 'tools' tools
format_check
shell_check
step 'build and clippy' "${strict_cargo[@]}" build --all-targets
# Property tests draw the same cases each time, so that a commit passes or fails by its content.
# soak.sh, and a test run by hand, draw others.
export PROPTEST_RNG_SEED=2026
step 'unit and in-process tests' deploy/cargo.sh nextest run
step 'rustdoc' cargo doc --locked --workspace --no-deps --document-private-items --quiet
printf '\nall checks of check.sh passed in %ds; tests/run.sh --all has the rest\n' "$SECONDS"
