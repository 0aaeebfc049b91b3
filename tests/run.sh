#!/usr/bin/env bash
# Runs the tests. Needs a Debian machine with Rust, and root for network namespaces.
#
#   tests/run.sh             the gate: lints, all unit and in-process tests, a few whole clusters, both demos
#   tests/run.sh SUITE...    these suites, or those of the groups `gate` and `os`
#   tests/run.sh --all       every test, once
#   tests/run.sh --list      the suites
#
# Each suite installs what it needs; nothing is skipped. A failed suite does not stop the others, except that
# without --all nothing is built after `lint` or `structure` has failed. Logs and JUnit reports go to target/reports.
set -euo pipefail
cd "$(dirname "$0")/.."
# shellcheck source=tests/common.sh
. tests/common.sh
# shellcheck source=tests/suites.sh
. tests/suites.sh
reports=target/reports

# Succeeds if the first argument is among the others.
among() {
  local word
  for word in "${@:2}"; do [[ $word != "$1" ]] || return 0; done
  return 1
}

list_suites() {
  local name group mark
  for name in "${suites[@]}"; do
    mark=''
    for group in "${!groups[@]}"; do [[ " ${groups[$group]} " != *" $name "* ]] || mark=$group; done
    printf '%-20s%-6s%s\n' "$name" "$mark" "${about[$name]}"
  done
}

# Adds these suites, and the members of these groups, to `chosen`.
choose() {
  local name members
  for name; do
    if among "$name" "${suites[@]}"; then
      chosen+=("$name")
    elif among "$name" "${!groups[@]}"; then
      read -ra members <<<"${groups[$name]}"
      chosen+=("${members[@]}")
    else
      printf '%s\n' "run.sh: '$name' is no suite" "suites: ${suites[*]}" "groups: ${!groups[*]}" 'try: tests/run.sh --help' >&2
      exit 64
    fi
  done
}

# Prints the filters of these suites, one on each line.
filters_of() {
  local name
  for name; do [[ -z ${filters[$name]-} ]] || echo "${filters[$name]}"; done
}

union_of() { filters_of "$@" | sed 's/.*/(&)/' | paste -sd '|'; }

# Succeeds if a chosen suite has this need.
is_needed() {
  local name
  for name in "${chosen[@]}"; do [[ " ${needs[$name]} " != *" $1 "* ]] || return 0; done
  return 1
}

# Builds and lists these test binaries. With the lists nextest needs no Cargo, and so does not wait for another build.
list_binaries() {
  cargo metadata --locked --format-version 1 --all-features --no-deps >target/packages.json
  "${strict_cargo[@]}" nextest list --list-type binaries-only --message-format json "$@" >target/tests.json
}

nextest() {
  "${around[@]}" cargo nextest "$@" --profile ci --cargo-metadata target/packages.json --binaries-metadata target/tests.json
}

# Builds the programs, and the binaries of tests/e2e that the chosen suites name.
build() {
  local targets
  mapfile -t targets < <(filters_of "${chosen[@]}" | grep -Po 'muster-tests::\K\w+' | sort -u | sed 's/^/--test=/')
  "${strict_cargo[@]}" build --bins "${targets[@]}"
  ((${#targets[@]} == 0)) || list_binaries "${targets[@]}"
}

# Starts a build with a name. It follows the one before, runs only on idle processors, and ends with the script.
in_background() {
  # Job control gives it a process group.
  set -m
  (
    [[ -z $last_build ]] || tail --pid "$last_build" -f /dev/null
    chrt --idle 0 "${@:2}" && touch "$reports/$1.built"
  ) </dev/null &>"$reports/$1.log" &
  builds[$1]=$! last_build=$!
  set +m
}

# Waits for that build, and prints its log if it has failed.
await() {
  [[ -e $reports/$1.built ]] || step "waiting for the build: $1" tail --pid "${builds[$1]}" -f /dev/null
  [[ -e $reports/$1.built ]] || { cat "$reports/$1.log"; return 1; }
}

prepare_binaries() { test -x "$MUSTER_BIN/musterd"; }

prepare_versions() { await versions; }

prepare_last_release() { await versions; }

prepare_all_targets() {
  await all-targets
  list_binaries
}

lint() {
  deploy/prerequisites.sh shellcheck
  format_check
  shell_check
}

check_coverage() {
  local filter found file name problems=()
  while read -r filter; do
    found=$(nextest list -E "$filter")
    [[ $found ]] || problems+=("no test matches $filter")
  done < <(filters_of "${suites[@]}")
  found=$(nextest list -E "not ($(union_of "${all[@]}"))")
  [[ -z $found ]] || problems+=("these tests are in no suite:"$'\n'"$found")
  found=$(nextest list --run-ignored only)
  [[ -z $found ]] || problems+=("no suite runs ignored tests:"$'\n'"$found")
  for file in tests/*.sh; do
    among "$(basename "$file" .sh)" "${not_tests[@]}" || [[ ${commands[*]} == *"$file"* ]] ||
      grep -q "^[^#]*$file" tests/soak.sh || problems+=("neither a suite nor tests/soak.sh runs $file")
  done
  for file in tests/os/*.sh; do
    name=$(basename "$file" .sh)
    among "$name" "${os_helpers[@]}" || among "os-$name" "${suites[@]}" || problems+=("no suite runs $file")
  done
  ((${#problems[@]} == 0)) || { printf 'tests/suites.sh: %s\n' "${problems[@]}"; return 1; }
}

# Prepares and runs one suite, or several that have filters.
run_suites() {
  local name need words
  for need in $(for name; do echo "${needs[$name]}"; done | xargs -rn 1 | sort -u); do "prepare_$need"; done
  if [[ ${commands[$1]-} ]]; then
    read -ra words <<<"${commands[$1]}"
    "${words[@]}"
    return
  fi
  if [[ $1 == structure ]]; then list_binaries --test structure; else around=(in_memory); fi
  nextest run -E "$(union_of "$@")"
}

# Runs a command in a subshell, and adds its result to the summary under a name.
record() {
  local from=$SECONDS result=passed file=$reports/${1// /+} junit=${CARGO_TARGET_DIR:-target}/nextest/ci/junit.xml
  printf '\n==== %s\n' "$1"
  rm -f "$junit"
  # In a condition, the subshell would ignore `set -e`.
  set +e
  (set -e; "${@:2}") 2>&1 | tee "$file.log"
  ((PIPESTATUS[0] == 0)) || result=FAILED failed+=("$1")
  set -e
  [[ ! -e $junit ]] || mv "$junit" "$file.xml"
  summary+=("$(
    printf '%s %5d s  %s\n' "$result" "$((SECONDS - from))" "$1"
    sed -n '/^ *Summary \[/,$p' "$file.log" | grep -aE '^ +(FAIL|TIMEOUT|SIG[A-Z]+) \[' | sort -u || true
  )")
}

run_mode() {
  local name names=()
  for name in "${suites[@]}"; do
    if [[ ${mode[$name]} == "$1" ]] && among "$name" "${chosen[@]}"; then names+=("$name"); fi
  done
  if [[ $1 == shared ]] && ((${#names[@]})); then
    record "${names[*]}" run_suites "${names[@]}"
  else
    for name in "${names[@]}"; do record "$name" run_suites "$name"; done
  fi
}

finish() {
  local pid
  for pid in $(jobs -pr); do kill -- "-$pid" 2>/dev/null || true; done
  printf '\n==== summary, after %d min %d s\n' "$((SECONDS / 60))" "$((SECONDS % 60))"
  printf '%s\n' "${summary[@]}"
  [[ $is_complete ]] || echo 'the other suites did not run'
}

all=() chosen=() summary=() failed=() around=() last_build='' is_complete=''
declare -A builds=()
for name in "${suites[@]}"; do among "$name" "${selections[@]}" || all+=("$name"); done
case $#:$* in
  0:) choose gate ;;
  1:--all) chosen=("${all[@]}") ;;
  1:--list) list_suites; exit ;;
  1:--help | 1:-h) sed -n '2,10s/^# \{0,1\}//p' "$0"; exit ;;
  *) choose "$@" ;;
esac

# A failure names its condition. Backtraces would push that out of a shortened log.
export RUST_BACKTRACE=0
# Property tests draw the same cases each time, so that a commit passes or fails by its content.
# soak.sh, and a test run by hand, draw others.
export PROPTEST_RNG_SEED=2026
export MUSTER_BIN=$PWD/target/debug

has_clusters=''
if is_needed lab || is_needed binaries; then has_clusters=yes && need_root; fi
need_cargo
prepare_tools
mkdir -p $reports
rm -f $reports/*.built
trap finish EXIT

run_mode source
[[ ${#failed[@]} == 0 || $* == --all ]] || exit 1
[[ -z $has_clusters ]] || record build build
! among build "${failed[@]}" || exit 1
run_mode alone
# Kubernetes leaves the processors idle half of the time, and the lab a tenth. The other builds use that.
if is_needed versions; then
  in_background versions tests/other-versions.sh
elif is_needed last_release; then
  in_background versions tests/other-versions.sh previous
fi
! is_needed all_targets || in_background all-targets "${strict_cargo[@]}" build --all-targets
run_mode serial
run_mode shared
run_mode last
is_complete=yes
((${#failed[@]} == 0))
