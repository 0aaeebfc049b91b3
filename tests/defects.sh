#!/usr/bin/env bash
# Reintroduces defects that were found and fixed, one at a time. The test of each must pass without the defect and
# fail with it. docs/proof/track-record.md lists them.
#
#   tests/defects.sh [NAME...]    tests/defects/NAME.patch; all of them by default
#
# The first line of a patch names its test: `Test: PACKAGE -- TEST`, or `Test: PACKAGE TARGET -- TEST` for an
# integration test.
#
# It works in a copy of the tree, and compiles only the changed package if `cargo build --workspace
# --all-targets` has compiled the others before.
set -euo pipefail
cd "$(dirname "$0")/.."
patches=$PWD/tests/defects copy=$PWD/target/defects/source
CARGO_BUILD_BUILD_DIR=$(realpath -m "${CARGO_TARGET_DIR:-target}")
export CARGO_BUILD_BUILD_DIR CARGO_TARGET_DIR=$PWD/target/defects

# The package of a patch, with the target if it names one; and the test.
place_of() { sed -n '1s/^Test: \(.*\) -- .*/\1/p' "$patches/$1.patch"; }
test_of() { sed -n '1s/^Test: .* -- //p' "$patches/$1.patch"; }

# Copies the tree. There the package has another version, so that its artefacts are apart from those of the
# tree. Its unit tests are a target of their own, because `--lib` would compile those of every package.
copy_tree() {
  local package=$1 manifest
  rm -rf "$copy"
  mkdir -p "$copy"
  tar -c --exclude=./target --exclude=./.git . | tar -x -C "$copy"
  # A program of another package may have the same name.
  manifest=$(grep -rlPz "\[package]\nname = \"$package\"" "$copy" --include=Cargo.toml)
  sed -i "/^name = \"$package\"/{n;s/\"$/+defect\"/}" "$copy/Cargo.lock"
  sed -i "s/^version.workspace = true/version = \"$version+defect\"/" "$manifest"
  printf '\n[[test]]\nname = "defect"\npath = "src/lib.rs"\n' >>"$manifest"
  # A patch may leave code without a use.
  sed -i '1s/^/#![allow(warnings)] /' "${manifest%/*}/src/lib.rs"
  # Artefacts of the last defect are newer than the files of the tree.
  find "${manifest%/*}/src" -name '*.rs' -exec touch {} +
}

# Runs these tests of a target of the copy, each of which must end with this result.
expect() {
  local result=$1 target=$2 output test
  shift 2
  (cd "$copy" && cargo test --locked --workspace --test "$target" --no-run --quiet) || return
  output=$(cd "$copy" && timeout 10m cargo test --locked --workspace --test "$target" --quiet -- \
    --exact --format=pretty "$@" 2>&1) || true
  for test in "$@"; do
    grep -qx "test $test ... $result" <<<"$output" ||
      { printf '%s\n%s: expected %s\n' "$output" "$test" "$result" >&2; return 1; }
  done
}

# Git would take the copy for a part of the tree's repository.
apply() { (cd "$copy" && GIT_CEILING_DIRECTORIES=${copy%/*} git apply -C1 "$@"); }

# Checks the defects of one package.
check() {
  local package=$1 target=$2 name tests=()
  shift 2
  for name in "$@"; do tests+=("$(test_of "$name")"); done
  copy_tree "$package"
  expect ok "$target" "${tests[@]}" || { failed+=("$@"); return; }
  for name in "$@"; do
    if apply "$patches/$name.patch" && expect FAILED "$target" "$(test_of "$name")"; then
      echo "$name: noticed"
    else
      failed+=("$name")
    fi
    apply -R "$patches/$name.patch" || copy_tree "$package"
  done
}

version=$(sed -n 's/^version = "\(.*\)"/\1/p' Cargo.toml | head -n 1)
(($#)) || { cd "$patches" && set -- *.patch && cd - >/dev/null; }
declare -A names=()
for name in "${@%.patch}"; do
  place=$(place_of "$name")
  [[ $place ]] || { echo "defects.sh: tests/defects/$name.patch does not begin with its test" >&2; exit 1; }
  names[$place]+=" $name"
done
failed=()
for place in "${!names[@]}"; do
  read -r package target <<<"$place"
  read -ra same <<<"${names[$place]}"
  check "$package" "${target:-defect}" "${same[@]}"
done
((${#failed[@]} == 0)) || { printf 'defects.sh: FAILED: %s\n' "${failed[@]}" >&2; exit 1; }
