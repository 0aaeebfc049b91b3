#!/usr/bin/env bash
# The files of a release, below dist/: the packages and Muster OS. Needs root. It runs deploy/package.sh in two clones
# at different paths, and fails unless the results are equal and free of this machine's paths. deploy/os/build.sh then
# builds Muster OS from the same programs. Nothing is built while tests/advisories.sh fails for that commit.
# The raw disk is compressed with zstd, because GitHub takes no file of 2 GiB or more.
#
#   deploy/release.sh VERSION [REF [OPTION]...]
#
# REF is a tag or commit (default: the tag vVERSION). Only committed files are built. The result depends on the
# toolchain, so BUILD.txt names it.
#
#   --architecture, --kubernetes, --lock, --components, --key    as for both scripts, with absolute paths
#   --secure-boot, --extension                                   as for build.sh
#   --fast                                                       as for package.sh
set -euo pipefail
cd "$(dirname "$0")/.."
# shellcheck source=deploy/common.sh
. deploy/common.sh
fail() { echo "release.sh: $1" >&2 && exit 1; }
usage() { sed -n '2,/^set /s/^# \{0,1\}//p' "$0" >&2 && exit 64; }

[[ ${1-} == [0-9]* && ${2-} != -* ]] || usage
version=$1 ref=${2:-v$1} dist=$PWD/dist key=$(default_key) architecture='' package_options=() os_options=()
set -- "${@:3}"
while (($#)); do
  case $1 in
    --fast) package_options+=("$1") && shift && continue ;;
  esac
  [[ ${2-} ]] || usage
  case $1 in
    --key) key=$2 ;;&
    --architecture) architecture=$2 ;;&
    --architecture | --kubernetes | --lock | --components | --key) package_options+=("$1" "$2") && os_options+=("$1" "$2") ;;
    --secure-boot | --extension) os_options+=("$1" "$2") ;;
    *) usage ;;
  esac
  shift 2
done
use_architecture "$architecture" || fail 'expected --architecture amd64 or arm64'
((EUID == 0)) || fail 'the images are built in Debian trees: run it as root'
need_cargo
deploy/prerequisites.sh git gcc binutils zstd
commit=$(git rev-parse --verify "$ref^{commit}")
[[ ! -e $dist ]] || fail "$dist exists: move it away"

work=$(mktemp -d)
trap 'rm -rf --one-file-system "$work"' EXIT
unset MUSTER_BIN SOURCE_DATE_EPOCH
# Both clones take the node image's Debian packages from one download.
mkdir "$work/image"

clone() {
  git clone --quiet --no-checkout . "$1"
  git -C "$1" checkout --quiet --detach "$commit"
}

# Packages the commit in a new clone at $1.
package() {
  clone "$1"
  [[ $(sed -n 's/^version = "\(.*\)"/\1/p' "$1/Cargo.toml" | head -n 1) == "$version" ]] ||
    fail "Cargo.toml of $ref is not of version $version"
  mkdir "$1/dist" "$1/target"
  ln -s "$work/image" "$1/target/image"
  {
    printf 'Muster %s, commit %s\n' "$version" "$commit"
    (cd "$1" && rustc -vV)
    gcc --version | sed -n 1p
    ld --version | sed -n 1p
    (. /etc/os-release && printf '%s\n' "$PRETTY_NAME")
  } >"$1/dist/BUILD.txt"
  "$1/deploy/package.sh" "${package_options[@]}"
}

clone "$work/advisories"
[[ ! ${MUSTER_ADVISORY_DB-} ]] || MUSTER_ADVISORY_DB=$(realpath -- "$MUSTER_ADVISORY_DB")
step 'advisories' "$work/advisories/tests/advisories.sh"
step "build, first of two" package "$work/a"
step "build, second of two" package "$work/another/clone"
# A signature of the release file has a random part, so its manifest is compared, which has the digests of the rest.
digests() {
  local file
  grep -v '\.release$' "$1/dist/SHA256SUMS"
  for file in "$1"/dist/*.release; do [[ ! -e $file ]] || tar -xOf "$file" manifest.json | sha256sum; done
}
diff <(digests "$work/a") <(digests "$work/another/clone") || fail 'the two builds differ'
bin=$work/a/target/$target/release
for binary in "$bin"/muster{d,ctl,-init,-os,-initrd,-screen}; do
  ! grep -qaF -e "$work" -e "${CARGO_HOME:-$HOME/.cargo}" "$binary" || fail "${binary##*/} holds paths of this machine"
done
MUSTER_BIN=$bin step 'Muster OS' "$work/a/deploy/os/build.sh" "${os_options[@]}"
step 'compress the raw disk' zstd --quiet -T0 -12 --rm "$work/a/dist"/muster-os-*.raw
too_large=$(find "$work/a/dist" -type f -size +$((2 ** 31 - 1))c -printf ' %P')
[[ ! $too_large ]] || fail "GitHub takes no file of 2 GiB or more:$too_large; build with fewer extensions"
write_checksums "$work/a/dist" "$key" "$version"
mv "$work/a/dist" "$dist"
printf '\n%s: both builds are equal\n' "$dist"
