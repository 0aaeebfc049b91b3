#!/usr/bin/env bash
# Security advisories on the dependencies (RustSec), and the other rules of deny.toml, by cargo-deny.
#
# It fails if an advisory matches, or if the database cannot be had. The database changes every day, so no check of a
# commit runs this script: the nightly workflow and deploy/release.sh do.
#
# MUSTER_ADVISORY_DB=DIR uses a clone of the database instead of the one on the network, for machines
# that do not reach it.
set -euo pipefail
cd "$(dirname "$0")/.."
# shellcheck source=tests/common.sh
. tests/common.sh

(($# == 0)) || { sed -n '2,/^set /s/^# \{0,1\}//p' "$0" >&2; exit 64; }
need_cargo

url=https://github.com/RustSec/advisory-db
if [[ ${MUSTER_ADVISORY_DB-} ]]; then
  # cargo-deny fetches the database with git, which takes the clone instead.
  export GIT_CONFIG_COUNT=1 GIT_CONFIG_VALUE_0=$url
  GIT_CONFIG_KEY_0=url.file://$(realpath -- "$MUSTER_ADVISORY_DB").insteadOf
  export GIT_CONFIG_KEY_0
fi

cargo_tool cargo-deny "$deny_version" "$deny_minimum"
deny=(cargo deny --locked --workspace)
"${deny[@]}" check bans licenses sources
if ! reason=$(GIT_TERMINAL_PROMPT=0 timeout 120 "${deny[@]}" fetch db 2>&1); then
  printf 'the advisory database %s could not be fetched:\n%s\n' "$url" "$(tail -n 5 <<<"$reason")"
  echo 'advisories.sh: repeat it where the database is reachable, or set MUSTER_ADVISORY_DB to a clone' >&2
  exit 1
fi
"${deny[@]}" --offline check advisories
echo "advisories checked against ${MUSTER_ADVISORY_DB:-$url}"
