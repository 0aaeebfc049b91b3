#!/usr/bin/env bash
# Breaks a safety property with each patch, one at a time. Its test must pass without the patch and fail with it.
#
#   tests/defects.sh [NAME...]    tests/defects/NAME.patch; all of them by default
#
# The first line of a patch names its test: `Test: PACKAGE -- TEST`, or `Test: PACKAGE TARGET -- TEST` for an
# integration test. The patch may change other packages. Tests of the lab need root, and what run.sh installs.
#
# It works in a copy of the tree. After `cargo build --workspace --all-targets` it compiles only the changed
# packages, and those between them and the test.
set -euo pipefail
cd "$(dirname "$0")/.."
# shellcheck source=tests/common.sh
. tests/common.sh
# A package that the copy builds first would stay tied to the files of the copy.
cargo build --locked --workspace --all-targets --quiet
patches=$PWD/tests/defects copy=$PWD/target/defects/source
CARGO_BUILD_BUILD_DIR=$(realpath -m "${CARGO_TARGET_DIR:-target}")
export CARGO_BUILD_BUILD_DIR CARGO_TARGET_DIR=$PWD/target/defects MUSTER_BIN=$PWD/target/defects/debug
export INSTA_WORKSPACE_ROOT=$copy INSTA_UPDATE=no RUST_BACKTRACE=0
declare -A folders
while read -r package folder; do folders[$package]=${folder#"$(pwd -P)/"}; done < <(
  cargo metadata --no-deps --format-version 1 |
    jq -r '.packages[] | "\(.name) \(.manifest_path | rtrimstr("/Cargo.toml"))"'
)

# The package of a patch, with the target if it names one; and the test.
place_of() { sed -n '1s/^Test: \(.*\) -- .*/\1/p' "$patches/$1.patch"; }
test_of() { sed -n '1s/^Test: .* -- //p' "$patches/$1.patch"; }

# Copies the tree for these patch files.
copy_tree() {
  local package
  rm -rf "$copy"
  mkdir -p "$copy"
  tar -c --exclude=./target --exclude=./.git . | tar -x -C "$copy"
  ln -s "$PWD/target" "$copy/target"
  for package in "${!folders[@]}"; do
    grep -qE "^(Test: $package |\+\+\+ b/${folders[$package]}/src/)" "$@" || continue
    # Another profile keeps the artefacts apart from those of the tree. The value is the default.
    sed -i "/^$package = { \(opt-level\|debug-assertions\)/d; \$a [profile.dev.package.$package]\nsplit-debuginfo = 'off'" "$copy/Cargo.toml"
    # A patch may leave code without a use. The change also outdates the artefacts of the last run.
    find "$copy/${folders[$package]}/src" -maxdepth 1 \( -name lib.rs -o -name main.rs \) \
      -exec sed -i '1s/^/#![allow(warnings)] /' {} +
  done
}

# Runs Cargo in the copy. Prints the path of the test program, if it builds one.
compile() {
  (cd "$copy" && cargo "$@" --locked --workspace --quiet --message-format json-render-diagnostics) |
    jq -r 'select(.profile.test).executable // empty'
}

# For `--examples`, see other-versions.sh.
build_programs() { compile build --examples --bin musterd --bin musterctl --bin muster-init; }

# Builds the tests of a package and a target, and prints the path of their program.
build_tests() (
  package=$1 target=${2-} manifest=${folders[$1]}/Cargo.toml
  [[ $package != muster-tests ]] || build_programs || exit
  if [[ $target ]]; then
    # Two packages may have a target of this name.
    trap 'cp -p tests/Cargo.toml "$copy/tests"' EXIT
    sed -i '/^\[\[test]]/{n;s/"/"lab-/}' "$copy/tests/Cargo.toml"
    [[ $package != muster-tests ]] || target=lab-$target
    compile test --no-run --test "$target"
  elif [[ $package == musterctl ]]; then
    compile test --no-run --bin musterctl
  else
    # `--lib` would compile the unit tests of every package. Only helpers of tests need the library itself.
    trap 'cp -p "$manifest" "$copy/$manifest"' EXIT
    printf '\n[[test]]\nname = "%s"\npath = "src/lib.rs"\n' "$package" >>"$copy/$manifest"
    grep -q "^${package}[ .]" "$manifest" tests/{compat,fuzz,kit}/Cargo.toml ||
      sed -i '/^\[package]/a autolib = false\nautobins = false' "$copy/$manifest"
    compile test --no-run --test "$package"
  fi
)

# Runs a test, which must end with this result. One that is killed has no result. Prints the message of a failure.
expect() {
  local result=$1 package=$2 program=$3 test=$4 log around=() status=0
  log=$(mktemp)
  [[ $package != muster-tests ]] || around=(in_memory)
  (cd "$copy/${folders[$package]}" && "${around[@]}" timeout -k 10 20m "$program" --exact "$test") &>"$log" </dev/null ||
    status=$?
  case $result/$status/$(grep -a '^test result: ' "$log" | tail -n 1) in
    ok/0/*' 1 passed'*) ;;
    FAILED/101/*' 1 failed'*)
      sed -nE '/panicked at|^Error: /,${/^(note: run with|failures:)/q; s/.*panicked at //; p}' "$log" |
        tr -s '[:space:][:cntrl:]' ' ' | cut -c -300
      ;;
    *) cat "$log" >&2; rm "$log"; echo "$test: expected $result" >&2; return 1 ;;
  esac
  rm "$log"
}

# Git would take the copy for a part of the tree's repository.
apply() { (cd "$copy" && GIT_CEILING_DIRECTORIES=${copy%/*} git apply -C1 "$@"); }

# Builds what a patch changes for its test. Of the lab, only the power cuts do not test the programs.
# Sets `program`: other features of a dependency give it another path.
rebuild() {
  if [[ $1 == muster-tests && $3 != power_cut* ]]; then build_programs; else program=$(build_tests "$1" "$2"); fi
}

# Checks the defects of one package and target.
check() {
  local package=$1 target=$2 name test program message
  local -A passes=()
  shift 2
  program=$(build_tests "$package" "$target") || { failed+=("$@"); return; }
  for test in $(for name; do test_of "$name"; done | sort -u); do
    if expect ok "$package" "$program" "$test"; then passes[$test]=1; fi
  done
  for name; do
    test=$(test_of "$name")
    if [[ -z ${passes[$test]-} ]] || ! apply "$patches/$name.patch"; then
      failed+=("$name")
      continue
    fi
    if rebuild "$package" "$target" "$test" && message=$(expect FAILED "$package" "$program" "$test"); then
      echo "$name: noticed: $message"
    else
      failed+=("$name")
    fi
    apply -R "$patches/$name.patch"
    # The next test must not have this defect linked in.
    [[ $test != power_cut* ]] || rebuild "$package" "$target" "$test"
  done
}

(($#)) || { cd "$patches" && set -- *.patch && cd - >/dev/null; }
declare -A names=()
files=() failed=()
for name in "${@%.patch}"; do
  place=$(place_of "$name")
  [[ $place ]] || { echo "defects.sh: tests/defects/$name.patch does not begin with its test" >&2; exit 1; }
  names[$place]+=" $name"
  files+=("$patches/$name.patch")
done
copy_tree "${files[@]}"
for place in "${!names[@]}"; do
  read -r package target <<<"$place"
  read -ra same <<<"${names[$place]}"
  check "$package" "$target" "${same[@]}"
done
((${#failed[@]} == 0)) || { printf 'defects.sh: FAILED: %s\n' "${failed[@]}" >&2; exit 1; }
