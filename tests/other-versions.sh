#!/usr/bin/env bash
# Builds the musterd of two other versions, for the tests with several versions in one cluster:
#
#   target/previous   the newest commit that changed tests/compat/versions.txt or the encoding of an existing
#                     sample there: the oldest version that can run together with this one
#   target/next       this tree with the feature `next`: a synthetic newer version
#
# --with-musterctl also builds the previous musterctl. MUSTER_PREVIOUS=COMMIT takes another commit as the previous one.
#
# Compiles only the crates of the workspace, if a build of the workspace with tests has compiled the
# dependencies before. With CARGO_INCREMENTAL=0 before as well, the next version compiles only the crates that
# its feature changes.
set -euo pipefail
cd "$(dirname "$0")/.."
target=$PWD/target
CARGO_BUILD_BUILD_DIR=$(realpath -m "${CARGO_TARGET_DIR:-target}")
export CARGO_BUILD_BUILD_DIR
more=()
case ${1-} in
  '') ;;
  --with-musterctl) more=(--bin musterctl) ;;
  *) echo "other-versions.sh: unknown argument $1" >&2; exit 64 ;;
esac

# Builds musterd in the current folder as target/$1/debug/musterd. `--examples` (there are none) makes Cargo
# choose the features of the dependencies as it does for tests. With `rustix/time`, a commit from before that
# feature does not compile rustix and clap again.
build() {
  CARGO_TARGET_DIR=$target/$1 CARGO_INCREMENTAL=0 \
    cargo build --locked --workspace --bin musterd --examples --features rustix/time "${@:2}"
}

# The tree may belong to another user than root.
git() { command git -c safe.directory='*' "$@"; }

# Uses this version as the previous one.
same_version() {
  rm -rf "$1"
  mkdir -p "$1/debug"
  ln -s "$CARGO_BUILD_BUILD_DIR"/debug/{musterd,musterctl} "$1/debug/"
}

previous() {
  local folder=$target/previous commit asked
  # Comments do not count.
  local changes=(--no-renames --diff-filter=MD -G '^[^#]' --
    tests/compat/versions.txt 'tests/compat/samples/*.hex')
  if ! git diff --quiet HEAD "${changes[@]}"; then
    echo 'these uncommitted changes are the first of their kind: the previous version is this one'
    same_version "$folder"
    return
  fi
  commit=$(git log -1 --format=%H HEAD "${changes[@]}")
  if [[ $commit && ${MUSTER_PREVIOUS:-} ]]; then
    asked=$(git rev-parse --verify "$MUSTER_PREVIOUS^{commit}")
    if git merge-base --is-ancestor "$commit" "$asked"; then
      commit=$asked
    else
      echo "$MUSTER_PREVIOUS cannot run next to this version: $commit takes its place"
    fi
  fi
  if [[ -z $commit ]]; then
    echo 'PREVIOUS VERSION NOT TESTED: this clone lacks its commit (git fetch --unshallow); this version takes its place'
    same_version "$folder"
    return
  fi
  if [[ $commit == $(git rev-parse HEAD) ]]; then
    echo 'the last commit is the first of its kind: the previous version is this one'
    same_version "$folder"
    return
  fi
  if [[ $(cat "$folder/commit" 2>/dev/null) != "$commit" ]]; then
    rm -rf "$folder"
    mkdir -p "$folder/source"
    git archive "$commit" | tar -x --touch -C "$folder/source"
    # Another version has other file names in the shared folder, and its name in messages.
    sed -i 's/^\(version = "[^"]*\)/\1+previous/' "$folder/source/Cargo.toml"
    sed -i '/^name = "muster/{n;s/"$/+previous"/}' "$folder/source/Cargo.lock"
    # Only its tests need the optimisation.
    sed -i '/^muster-formation = { opt-level/d' "$folder/source/Cargo.toml"
    echo "$commit" >"$folder/commit"
  fi
  # Lints are for the present code.
  (cd "$folder/source" && unset RUSTC_WORKSPACE_WRAPPER && CARGO_PROFILE_DEV_DEBUG=0 build previous "${more[@]}")
}

previous
build next --features musterd/next
