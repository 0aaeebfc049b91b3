#!/usr/bin/env bash
# Coverage-guided fuzzing with libFuzzer of the targets that `cargo test` runs only briefly. Bounded;
# prints what it covered. New inputs are kept in target/fuzz/found and used by the next run. Only
# --keep writes to the tree.
#
#   tests/fuzz.sh [SECONDS [TARGET…]]   SECONDS for each target (default 60); without TARGET, all
#   tests/fuzz.sh --keep [TARGET…]      copies new inputs that reach new code to tests/fuzz/corpus, so
#                                       that `cargo clean` does not delete them
#   tests/fuzz.sh --list                lists all targets
#
# Needs jq, a C++ compiler (Debian: g++) for libFuzzer, which is part of the crate libfuzzer-sys, and the
# pinned toolchain: stable rustc can enable LLVM's coverage pass.
set -euo pipefail
cd "$(dirname "$0")/.."

for program in g++ jq; do
  command -v $program >/dev/null || { echo "fuzz.sh: $program not found: apt-get install $program" >&2; exit 1; }
done

# With --target these apply to the fuzzed code only, not to build scripts and macros.
host=$(rustc -vV | sed -n 's/^host: //p')
export CARGO_PROFILE_DEV_OPT_LEVEL=${CARGO_PROFILE_DEV_OPT_LEVEL:-1} CARGO_TERM_COLOR=${CARGO_TERM_COLOR:-never}
export RUSTFLAGS="--cfg fuzzing -Cpasses=sancov-module -Cllvm-args=-sanitizer-coverage-level=4 \
-Cllvm-args=-sanitizer-coverage-inline-8bit-counters -Cllvm-args=-sanitizer-coverage-pc-table \
-Cllvm-args=-sanitizer-coverage-trace-compares"

# One build for all packages with targets: each alone would compile the dependencies again, with other features.
packages=$(cargo metadata --locked --no-deps --format-version 1 |
  jq -r '.packages[] | select(any(.dependencies[]; .name == "muster-fuzz")) | "--package=" + .name')
# shellcheck disable=SC2086 # one word for each package
binaries=$(cargo test --locked --quiet --target "$host" --target-dir target/fuzz $packages --lib --bin musterctl \
  --no-run --message-format json-render-diagnostics | jq -r 'select(.profile.test).executable // empty')

# Maximum that --keep adds to one target's corpus: `cargo test` reads all of it every time.
kept_inputs=16 kept_bytes=4096

seconds=60 names=() keep=
case ${1-} in
  '') ;;
  --list) seconds=0 ;;
  --keep) keep=yes names=("${@:2}") ;;
  *) seconds=$1 names=("${@:2}") ;;
esac

# Name, binary and test of each target. A target has the name of its test and of its corpus.
targets=$(while read -r binary; do
  "$binary" --list | sed -n 's/: test$//p' | while read -r test; do
    [[ ! -d tests/fuzz/corpus/${test##*::} ]] || printf '%s\t%s\t%s\n' "${test##*::}" "$binary" "$test"
  done || exit
done <<<"$binaries")
missing=$(comm -13 <(cut -f 1 <<<"$targets" | sort) <(ls tests/fuzz/corpus) | xargs)
[[ ! $missing ]] || { echo "fuzz.sh: the build has no test named like these targets: $missing" >&2; exit 1; }
((seconds)) || { cut -f 1 <<<"$targets"; exit 0; }
for name in "${names[@]}"; do
  cut -f 1 <<<"$targets" | grep -qxF "$name" || { echo "fuzz.sh: unknown target $name" >&2; exit 1; }
done

# Adds to a target's corpus the inputs that reach new code, by libFuzzer's merge. Counters are off:
# inputs that only run the same code more often would be hundreds.
keep() {
  local name=$1 binary=$2 test=$3 found=$4 corpus=tests/fuzz/corpus/$1 merged=target/fuzz/merged/$1 added=0
  rm -rf "$merged" && mkdir -p "$merged"/{corpus,small} && cp "$corpus"/* "$merged/corpus"
  # libFuzzer merges in a separate process, for which it calls its own name with other arguments.
  # shellcheck disable=SC2016 # that script expands it
  printf '#!/bin/sh\nMUSTER_FUZZ_ARGUMENTS=$(printf "%%s\\n" "$@") exec %q --exact %q --nocapture\n' \
    "$binary" "$test" >"$merged/muster-fuzz"
  chmod +x "$merged/muster-fuzz"
  find "$found" -type f -size "-$((kept_bytes + 1))c" -exec cp -t "$merged/small" {} +
  MUSTER_FUZZ_TARGET=$name MUSTER_FUZZ_ARGUMENTS=$(printf '%s\n' -merge=1 -use_counters=0 -timeout=20 \
    -rss_limit_mb=1024 "-artifact_prefix=$found/../$name-" "$PWD/$merged/corpus" "$PWD/$merged/small") \
    PATH=$PWD/$merged:$PATH "$binary" --exact "$test" --nocapture >"$found/../$name.log" 2>&1 </dev/null &&
    grep -q '^MERGE-OUTER: .* new files' "$found/../$name.log" || return
  while read -r _ file; do
    # Old inputs have their own names; new ones are named by their SHA-1.
    [[ ! -e $corpus/$file && ! -e $corpus/found-${file:0:12} ]] || continue
    ((added < kept_inputs)) || break
    cp "$merged/corpus/$file" "$corpus/found-${file:0:12}"
    added=$((added + 1))
  done < <(find "$merged/corpus" -type f -printf '%s %f\n' | sort -n)
  printf '%-20s %3d added, %d kept\n' "$name" "$added" "$(find "$corpus" -type f | wc -l)"
}

total=0 failed=()
while IFS=$'\t' read -r name binary test; do
  if ((${#names[@]})) && [[ " ${names[*]} " != *" $name "* ]]; then continue; fi
  found=$PWD/target/fuzz/found/$name
  mkdir -p "$found"
  if [[ $keep ]]; then
    keep "$name" "$binary" "$test" "$found" || failed+=("$name")
    continue
  fi
  # One input may take 20 s on a busy machine. The target itself limits its memory.
  arguments=$(printf '%s\n' "-max_total_time=$seconds" -timeout=20 -rss_limit_mb=1024 \
    "-artifact_prefix=$found/../$name-" -print_final_stats=1 "$found")
  log=$found/../$name.log
  code=0
  MUSTER_FUZZ_TARGET=$name MUSTER_FUZZ_ARGUMENTS=$arguments MUSTER_FUZZ_SEEDS=$PWD/target/fuzz/seeds \
    "$binary" --exact "$test" --nocapture >"$log" 2>&1 </dev/null || code=$?
  executions=$(sed -n 's/^stat::number_of_executed_units: *//p' "$log")
  first=$(grep -m1 -oE 'INITED .*ft: [0-9]+' "$log" | grep -oE '(cov|ft): [0-9]+' | tr '\n' ' ' || true)
  last=$(grep -oE 'cov: [0-9]+ ft: [0-9]+' "$log" | tail -n 1 || true)
  total=$((total + ${executions:-0}))
  printf '%-20s %9s executions, from %s to %s, %s\n' "$name" "${executions:-?}" "${first:-?}" \
    "${last:-?}" "$([[ $code == 0 ]] && echo 'no finds' || echo "A FIND: $log")"
  ((code == 0)) || failed+=("$name")
done <<<"$targets"
[[ $keep ]] || printf 'fuzz: %d executions; %d targets with finds %s\n' "$total" "${#failed[@]}" "${failed[*]-}"
((${#failed[@]} == 0))
