# shellcheck shell=sh
# State of the simulated machine, a file per value. `booted` and `next` are versions; a boot empties `run`.
set -eu
cd "$MUSTER_TEST_ROOT"
call="${0##*/} $*"
die() { echo "$*" >&2; exit 1; }
unexpected() { echo "$call" >>unexpected; die "unexpected call: $call"; }
get() { [ ! -f "$1" ] || { read -r value <"$1"; echo "$value"; }; }
on_host() { [ -n "${ON_HOST:-}" ] || unexpected; }
pull() {
  case $1 in [123].0.0) ;; *) die "$1 not found" ;; esac
  [ ! -e offline ] || die 'download failed'
  : >"pulled-$1"
}
