# shellcheck shell=bash
# shellcheck disable=SC2154 # variables of os.sh
# The part `reuse` of tests/os.sh. A copy of a directory stands for an image.

MUSTER_OS_IMAGES=$work/kept
pushd "$repository" >/dev/null || exit
# shellcheck source=tests/os/cache.sh
. tests/os/cache.sh
popd >/dev/null || exit

copy() { echo >>builds && cp -r "$1" "$2"; }
expect_builds() { [[ $(wc -l <builds) == "$1" ]] || fail "$(wc -l <builds) builds instead of $1"; }
mkdir input
echo one >input/first

say 'neither the times nor the place of an input matter'
cached image 1 copy ./input
touch -d yesterday input/first
mv input moved
cached image 1 copy ./moved
expect_builds 1

say 'its content, its modes and its names do, and nothing of the old image stays'
echo two >moved/first
cached image 1 copy ./moved
chmod +x moved/first
cached image 1 copy ./moved
mv moved/first moved/second
cached image 1 copy ./moved
cached image 2 copy ./moved
expect_builds 5
diff -r moved kept/image

say 'a build that was interrupted is not reused'
interrupted() { copy "$@" && { [[ -e may-finish ]] || exit 1; }; }
if (cached image 2 interrupted ./moved); then fail 'a failed build has passed'; fi
touch may-finish
cached image 2 interrupted ./moved
expect_builds 7
diff -r moved kept/image
