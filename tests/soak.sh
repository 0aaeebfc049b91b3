#!/usr/bin/env bash
# Long searches: deeper model check, every fault of a birth, thousands of power cuts, hundreds of
# fault schedules, fuzzing, more random histories, and repeated runs of all tests. Takes at most a day
# and prints what it covered. Needs root, like run.sh.
#
#   tests/soak.sh [ROUNDS]    runs all tests ROUNDS times (default 5), everything else once
#   tests/soak.sh --short     every step, but shorter: within an hour
set -euo pipefail
cd "$(dirname "$0")/.."
# shellcheck source=tests/common.sh
. tests/common.sh

rounds=5 members=10000 model=600 matrix=1 births='every fail point, every founder, every way' cuts=5000 seeds=1..300 rollouts=1008 cases=20000 fuzz=120
case ${1-} in
  '') ;;
  --short) rounds=0 members=2000 model=20 matrix=0 births='as in every run of the tests' cuts=300 seeds=11..14 rollouts=48 cases=2000 fuzz=2 ;;
  *[!0-9]*) echo "soak.sh: $1 is not a number of rounds" >&2; exit 64 ;;
  *) rounds=$1 ;;
esac
failed=()
# A failed step is reported at the end, after the others.
step() {
  local name=$1 from=$SECONDS how=done
  printf '\n== %s\n' "$name"
  "${@:2}" || { how=FAILED; failed+=("$name"); }
  printf '== %s in %ds\n' "$how" "$((SECONDS - from))"
}

need_root
need_cargo
prerequisites
deploy/prerequisites.sh g++
cargo build --locked --workspace --all-targets --quiet
tests/other-versions.sh --with-musterctl

# Always the whole workspace, as it was built; see run.sh.
step 'Kubernetes until its first certificates have expired' \
  in_memory env MUSTER_CERTIFICATES_EXPIRE=1 cargo test --locked --workspace --test kubernetes one_node
step "birth, one more of every fault, each search at most $model s" \
  env MUSTER_MODEL_DEPTH=1 MUSTER_MODEL_SECONDS=$model timeout 3h \
  cargo test --locked --workspace --lib birth::model -- --nocapture
step "births: $births" \
  env MUSTER_BIRTH_MATRIX=$matrix timeout 3h \
  cargo test --locked --workspace --test formation birth_faults:: -- --test-threads=2 --nocapture
step "power cuts: $cuts of each kind" \
  env MUSTER_CUTS=$cuts timeout 6h \
  cargo test --locked --workspace --test disk power_cut -- --nocapture
step "power cuts: names in any order, $cuts" \
  env MUSTER_CUTS=$cuts MUSTER_NAMES=any timeout 3h \
  cargo test --locked --workspace --test disk no_cut_loses -- --nocapture
step 'every damage under a running node' env MUSTER_DAMAGES=all timeout 1h \
  cargo test --locked --workspace --test disk --test nodes -- --nocapture damaged_while_running:: damaged_snapshots::
step "seeded fault schedules: $seeds" env MUSTER_SEEDS=$seeds timeout 8h \
  cargo test --locked --workspace --test group schedules:: -- --nocapture
# A cluster mostly waits, so several run at a time: one for each batch of 12 seeds.
rollouts_with_faults() {
  seq 1 12 "$rollouts" | while read -r first; do echo "$first..$((first + 11))"; done |
    in_memory timeout 10h xargs -P 4 -I {} env MUSTER_ROLLOUTS={} \
      cargo test --locked --workspace --test group rollout_faults:: -- --nocapture
}
step "rollouts with a fault in each: $rollouts" rollouts_with_faults
step 'rotation of the keys of Kubernetes' \
  in_memory env MUSTER_ROTATION=1 cargo test --locked --workspace --test kubernetes availability -- --nocapture
step 'a release with a broken kubelet' \
  in_memory env MUSTER_FALLBACK=1 cargo test --locked --workspace --test kubernetes upgrade:: -- --nocapture
for parts in oldest newest upgrade; do
  step "Kubernetes: $parts" env MUSTER_THREE_SERVERS=1 tests/kubernetes-versions.sh $parts
done
step 'upgrades in every order, mixed founders, the previous musterctl' env MUSTER_UPGRADES=all timeout 1h \
  cargo test --locked --workspace --test group versions:: -- --nocapture
step "histories of the cluster state: $cases of each kind" \
  env MUSTER_CASES=$cases timeout 1h cargo test --locked --workspace --lib state::
step 'upload of snapshots to S3' tests/upload-snapshot.sh
step 'systemd, apt and a reboot' tests/systemd.sh
defects=()
[[ ${1-} != --short ]] || mapfile -t defects < <(cd tests/defects && grep -L '^Test: muster-tests ' -- * | shuf -n 20)
step 'defects of the past' tests/defects.sh "${defects[@]}"
step "fuzz targets, $fuzz s each" tests/fuzz.sh $fuzz
# Optimised: it takes time with the cube of the members.
step "gossip of $members members" env MUSTER_GOSSIP_MEMBERS=$members timeout 2h \
  cargo test --locked --release -p muster-gossip --lib sessions_of_a_member
for ((round = 1; round <= rounds; round++)); do
  step "everything, round $round of $rounds" in_memory cargo nextest run --locked --workspace --profile ci
done
step 'advisories' tests/advisories.sh --if-reachable
cat <<TEXT

soak: births one fault deeper, each search for $model s at most; births by fail points: $births; $cuts power cuts a kind, fault
schedules $seeds, $rollouts rollouts, $cases histories a kind, gossip of $members members, every fuzz target for $fuzz s, $rounds rounds of all tests; failed: ${#failed[@]}
TEXT
((${#failed[@]} == 0)) || { printf 'soak: FAILED: %s\n' "${failed[@]}" >&2; exit 1; }
