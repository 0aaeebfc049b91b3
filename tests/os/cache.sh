# shellcheck shell=bash
# Keeps the images, keys and extensions of the tests until their inputs change; sourced, from the root of the workspace.

MUSTER_OS_IMAGES=$(realpath -m "${MUSTER_OS_IMAGES:-target/os-images}")
export MUSTER_OS_IMAGES
# All images have one date, so that a commit by itself changes none.
mkdir -p "$MUSTER_OS_IMAGES"
[[ -s $MUSTER_OS_IMAGES/date ]] || git log -1 --format=%ct >"$MUSTER_OS_IMAGES/date"

# Prints a hash of its arguments. For a path with a slash it takes the content, and neither the place nor the times.
digest() {
  local word
  for word; do
    if [[ $word == */* && -d $word ]]; then
      tar -c --sort=name --mtime=@0 --owner=0 --group=0 --numeric-owner -C "$word" . | sha256sum || exit
    elif [[ $word == */* && -f $word ]]; then
      sha256sum <"$word" || exit
    else
      echo "$word"
    fi
  done | sha256sum | cut -c 1-64
}

# Makes a directory in MUSTER_OS_IMAGES, in place of the one that other inputs gave. Arguments: its name, one input such
# as a digest, and a command. The words of the command are inputs too. It gets the new directory as its last argument.
cached() {
  local to=$MUSTER_OS_IMAGES/$1 inputs
  inputs=$(digest "$MUSTER_OS_IMAGES/date" "${@:2}")
  if [[ -d $to && -f $to.inputs && $(<"$to.inputs") == "$inputs" ]]; then
    echo "reusing $1"
    return
  fi
  echo "building $1"
  rm -rf "$to.inputs" "$to" "$to.new"
  SOURCE_DATE_EPOCH=$(<"$MUSTER_OS_IMAGES/date") "${@:3}" "$to.new" >/dev/null
  mv "$to.new" "$to"
  echo "$inputs" >"$to.inputs"
}

# Prints the digest of the scripts and of Debian's files, from which images and extensions are made. It fetches those files.
tools_digest() (
  set -e
  use_architecture "${architecture-}"
  # shellcheck source=deploy/os/debian.sh
  . deploy/os/debian.sh
  debian_tree >&2
  mapfile -t sources < <(find deploy/os -mindepth 1 -maxdepth 1 ! -name demo.sh ! -name cloud.sh ! -name clear-tpm.sh | LC_ALL=C sort)
  digest "${sources[@]}" deploy/common.sh "$tools/versions" "$debian/versions"
)

# Prints the digest of all that deploy/os/build.sh reads without an option for it. Argument: the directory of the programs.
image_digest() {
  local tools
  tools=$(tools_digest) || return
  digest "$tools" "$1"/{musterd,muster-init,muster-os,muster-initrd,muster-screen,musterctl} deploy/components.yaml \
    deploy/kubernetes/pods.conf deploy/package/{licences.sh,sbom.jq} ./{Cargo.lock,CHANGELOG.md,LICENSE}
}
