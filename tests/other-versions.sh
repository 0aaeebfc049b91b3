#!/usr/bin/env bash
# Builds other versions of Muster for the tests, each as target/NAME/debug. Without an argument, all of them:
#
#   previous   musterd and musterctl of the last release in tests/compat/versions.txt, or of $MUSTER_PREVIOUS
#   next       musterd of this tree with the feature `next`: a synthetic newer version
#   first      musterd and musterctl of the first release, whose state `musterd migrate` converts
#
# A release is built once, from the history of the repository. It shares the dependencies whose versions have not
# changed since, if a build of the workspace with tests has compiled them before. After the build of deploy/cargo.sh,
# `next` compiles only the crates that its feature changes.
set -euo pipefail
cd "$(dirname "$0")/.."
target=$PWD/target
CARGO_BUILD_BUILD_DIR=$(realpath -m "${CARGO_TARGET_DIR:-target}")
export CARGO_BUILD_BUILD_DIR
mapfile -t releases < <(grep -v '^#' tests/compat/versions.txt)

# The tree may belong to another user than root.
git() { command git -c safe.directory='*' "$@"; }

build_previous() {
  # Another version has other file names in the shared folder, and its name in messages.
  sed -i 's/^\(version = "[^"]*\)/\1+previous/' Cargo.toml
  sed -i '/^name = "muster/{n;s/"$/+previous"/}' Cargo.lock
  # Only its tests need the optimisation.
  sed -i '/^muster-\(formation\|gossip\) = { opt-level/d' Cargo.toml
  # For `--workspace` and `--examples`, see deploy/cargo.sh.
  CARGO_TARGET_DIR=$target/previous cargo build --locked --workspace --examples --bin musterd --bin musterctl
}

# Its dependencies have other features, so it shares none. Only the two programs are kept.
build_first() {
  CARGO_TARGET_DIR=$target/first CARGO_BUILD_BUILD_DIR=$target/first/build \
    cargo build --locked -p musterd -p musterctl --bins \
    --config 'profile.dev.package."*".opt-level=0' --config profile.dev.debug-assertions=false
  rm -rf "$target/first/build"
}

# Builds the commit $2 as the version $1, unless that is done.
release() (
  folder=$target/$1
  if ! commit=$(git rev-parse --quiet --verify "$2^{commit}"); then
    echo "other-versions.sh: this clone lacks the commit $2; run \`git fetch --unshallow\`" >&2
    exit 1
  fi
  [[ $(cat "$folder/built" 2>/dev/null) == "$commit" && -x $folder/debug/musterd ]] && exit
  rm -rf "$folder"/{built,debug,source}
  mkdir -p "$folder/source"
  git archive "$commit" | tar -x --touch -C "$folder/source"
  cd "$folder/source"
  # The present toolchain builds it.
  rm -f rust-toolchain.toml
  CARGO_INCREMENTAL=0 CARGO_PROFILE_DEV_DEBUG=0 "build_$1"
  echo "$commit" >"$folder/built"
)

versions=()
for argument; do
  case $argument in
    previous | next | first) versions+=("$argument") ;;
    *) echo "other-versions.sh: unknown argument $argument; give previous, next or first" >&2; exit 64 ;;
  esac
done
((${#versions[@]})) || versions=(previous next first)
for version in "${versions[@]}"; do
  case $version in
    previous) release previous "${MUSTER_PREVIOUS:-${releases[-1]}}" ;;
    next) CARGO_TARGET_DIR=$target/next CARGO_BUILD_WARNINGS=deny deploy/cargo.sh build --bin musterd --features musterd/next ;;
    first) release first "${releases[0]}" ;;
  esac
done
