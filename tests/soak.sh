#!/usr/bin/env bash
# Long searches. All parts together take more than a day on two cores. Needs root, like run.sh.
#
#   tests/soak.sh [--short] [PART...]    these parts; all by default. --short: fewer cases
#   tests/soak.sh --list                 the parts
#
# MUSTER_SEEDS=FIRST..LAST selects the schedules. MUSTER_ROUNDS, MUSTER_CUTS, MUSTER_MODEL_SECONDS and
# MUSTER_FUZZ_SECONDS set the length of their parts. Once a part has begun, another may start next to it,
# except for `defects`, `kubernetes`, `rounds` and `versions`.
# shellcheck disable=SC2317,SC2329 # the parts are called by their names
set -euo pipefail
cd "$(dirname "$0")/.."
# shellcheck source=tests/common.sh
. tests/common.sh

rounds=5 members=10000 model=600 matrix=1 cuts=5000 seeds=1..300 rollouts=1008 cases=20000 fuzz=120 defects=()
if [[ ${1-} == --short ]]; then
  rounds=1 members=2000 model=20 matrix=0 cuts=300 seeds=11..14 rollouts=48 cases=2000 fuzz=2
  mapfile -t defects < <(cd tests/defects && grep -L '^Test: muster-tests ' -- * | shuf -n 5)
  shift
fi
seeds=${MUSTER_SEEDS:-$seeds} rounds=${MUSTER_ROUNDS:-$rounds} cuts=${MUSTER_CUTS:-$cuts}
model=${MUSTER_MODEL_SECONDS:-$model} fuzz=${MUSTER_FUZZ_SECONDS:-$fuzz}
unset MUSTER_SEEDS MUSTER_CUTS
[[ $seeds =~ ^[0-9]+(\.\.[0-9]+)?$ && ${seeds%..*} -le ${seeds#*..} ]] ||
  { echo "soak.sh: MUSTER_SEEDS=$seeds is no range; write it like 1..300" >&2; exit 64; }
# Always the whole workspace, as it was built; see deploy/cargo.sh.
tests=(cargo test --locked --workspace)

part_model() {
  check "birth, one more of every fault, each search at most $model s" \
    env MUSTER_MODEL_DEPTH=1 MUSTER_MODEL_SECONDS="$model" timeout 3h "${tests[@]}" --lib birth::model -- --nocapture
}

part_births() {
  check 'births by fail points' env MUSTER_BIRTH_MATRIX="$matrix" timeout 3h \
    "${tests[@]}" --test formation birth_faults:: -- --test-threads=2 --nocapture
}

part_cuts() {
  check "power cuts: $cuts of each kind" \
    env MUSTER_CUTS="$cuts" timeout 6h "${tests[@]}" --test disk power_cut -- --nocapture
  check "power cuts: names in any order, $cuts" \
    env MUSTER_CUTS="$cuts" MUSTER_NAMES=any timeout 3h "${tests[@]}" --test disk no_cut_loses_what -- --nocapture
  check "power cuts of a whole cluster: $((2 + cuts / 100))" \
    env MUSTER_POWER_CUTS=$((2 + cuts / 100)) timeout 3h "${tests[@]}" --test disk power_cut_cluster
}

part_damage() {
  check 'every damage under a running node' env MUSTER_DAMAGES=all timeout 1h \
    "${tests[@]}" --test disk --test nodes -- --nocapture damaged_while_running:: damaged_snapshots::
}

part_schedules() {
  check "seeded fault schedules: $seeds" in_batches MUSTER_SEEDS "$seeds" group schedules::under_any_faults
}

part_restores() {
  check "restored disks: $seeds" in_batches MUSTER_SEEDS "$seeds" disk rollback::seeded::no_write_
}

part_rollouts() {
  check "rollouts with a fault in each: $rollouts" in_batches MUSTER_ROLLOUTS "1..$rollouts" group rollout_faults::
}

part_kubernetes() {
  check 'Kubernetes until its first certificates have expired' \
    in_memory env MUSTER_CERTIFICATES_EXPIRE=1 "${tests[@]}" --test kubernetes one_node
  check 'rotation of the keys of Kubernetes' \
    in_memory env MUSTER_ROTATION=1 "${tests[@]}" --test kubernetes availability -- --nocapture
  check 'a release with a broken kubelet' \
    in_memory env MUSTER_FALLBACK=1 "${tests[@]}" --test kubernetes upgrade:: -- --nocapture
  for programs in oldest debian newest; do
    check "Kubernetes: $programs" env MUSTER_THREE_SERVERS=1 tests/kubernetes-versions.sh "$programs"
  done
}

part_versions() {
  local commit name
  # The other parts use the build of the last turn.
  for commit in "${MUSTER_PREVIOUS:-HEAD~}" ''; do
    name=${commit:-the last release}
    check "the programs of $name" env MUSTER_PREVIOUS="$commit" tests/other-versions.sh
    check "upgrades from $name in every order, mixed founders" \
      env MUSTER_UPGRADES=all timeout 1h "${tests[@]}" --test group versions:: -- --nocapture
  done
}

part_histories() {
  check "histories of the cluster state: $cases of each kind" \
    env MUSTER_CASES="$cases" timeout 1h "${tests[@]}" --lib properties::
}

part_s3() { check 'upload of snapshots to S3' tests/upload-snapshot.sh; }

part_systemd() { check 'systemd, apt and a reboot' tests/systemd.sh; }

part_defects() { check 'injected defects' tests/defects.sh "${defects[@]}"; }

part_fuzz() {
  check 'a compiler for libFuzzer' deploy/prerequisites.sh g++
  check "fuzz targets, $fuzz s each" tests/fuzz.sh "$fuzz"
}

# Optimised: it takes time with the cube of the members.
part_gossip() {
  check "gossip of $members members" env MUSTER_GOSSIP_MEMBERS="$members" timeout 2h \
    cargo test --locked --release -p muster-gossip --lib sessions_of_a_member
}

part_rounds() {
  for ((round = 1; round <= rounds; round++)); do
    check "all suites, round $round of $rounds" tests/run.sh --all
  done
}

# Runs a test for each batch of 12 seeds: the variable, FIRST..LAST, the binary, the test. A cluster mostly waits, so four run at a time.
in_batches() {
  local first last=${2#*..}
  for first in $(seq "${2%..*}" 12 "$last"); do echo "$first..$((first + 11 < last ? first + 11 : last))"; done |
    in_memory timeout 10h xargs -P 4 -I {} env "$1={}" "${tests[@]}" --test "$3" "$4" -- --nocapture
}

# Runs a command. A failure is reported at the end, after the other parts.
check() {
  local from=$SECONDS result=passed log=target/soak-$part.log
  printf '\n== %s\n' "$1"
  "${@:2}" | tee "$log" || result=FAILED status=1
  # Cargo succeeds if a filter selects nothing.
  if grep -q '^running 0 tests' "$log" && ! grep -q '^running [1-9]' "$log"; then
    result='RAN NO TEST' status=1
  fi
  results+=("$result in $((SECONDS - from)) s: $1")
  echo "== ${results[-1]}"
}

mapfile -t parts < <(compgen -A function part_ | cut -d _ -f 2)
[[ ${1-} != --list ]] || { printf '%s\n' "${parts[@]}"; exit; }
(($#)) || set -- "${parts[@]}"
for part; do
  declare -F "part_$part" >/dev/null || { echo "soak.sh: $part is no part; see tests/soak.sh --list" >&2; exit 64; }
done

need_root
need_cargo
prerequisites
cargo build --locked --workspace --all-targets --quiet
tests/other-versions.sh
results=() status=0
for part; do "part_$part"; done
echo
printf 'soak: %s\n' "${results[@]}"
exit "$status"
