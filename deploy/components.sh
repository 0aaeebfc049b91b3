#!/usr/bin/env bash
# Runs `musterctl components fetch` with this checkout's list, for the scripts of the demo and the tests.
#
#   components.sh DIR [OPTION...]
set -euo pipefail
root=$(dirname "$0")/..
"$root/deploy/prerequisites.sh" curl ca-certificates
musterctl=${MUSTER_BIN:-${CARGO_TARGET_DIR:-$root/target}/debug}/musterctl
"$musterctl" components --help &>/dev/null ||
  CARGO_BUILD_WARNINGS=allow "$root/deploy/cargo.sh" build --quiet --bin musterd --bin musterctl --bin muster-init
"$musterctl" components fetch --from "$root/deploy/components.yaml" "$@" >/dev/null
