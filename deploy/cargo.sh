#!/usr/bin/env bash
# Runs Cargo with the settings of the one development build, which tests/check.sh, tests/run.sh, tests/unit.sh and the
# demo share. With other settings, or for a part of the workspace, Cargo would compile a second build beside it.
#
#   deploy/cargo.sh build --bins
#   deploy/cargo.sh test --lib NAME
#   deploy/cargo.sh nextest run --profile ci -E 'test(NAME)'
#
# CARGO_BUILD_WARNINGS=deny fails on a warning, and `allow` hides it. Neither compiles anything again.
set -euo pipefail
cd "$(dirname "$0")/.."

# A part of the workspace would choose other features of the dependencies.
case ${1-} in
  # There are no examples. Asking for them makes Cargo choose the features as it does for tests.
  build) arguments=(build --locked --workspace --examples "${@:2}") ;;
  test) arguments=(test --locked --workspace "${@:2}") ;;
  nextest) arguments=(nextest "${2-}" --locked --workspace "${@:3}") ;;
  *) sed -n '2,/^set /s/^# \{0,1\}//p' "$0" >&2; exit 64 ;;
esac

# clippy-driver is rustc with more lints, so one pass compiles and checks. Only a build that denies warnings needs it.
if [[ ${CARGO_BUILD_WARNINGS-} == deny ]] || clippy-driver --version &>/dev/null; then
  export RUSTC_WORKSPACE_WRAPPER=clippy-driver
fi
# A failed test names its condition, so line tables would only make the build longer.
export CARGO_PROFILE_DEV_DEBUG=0
exec cargo "${arguments[@]}"
