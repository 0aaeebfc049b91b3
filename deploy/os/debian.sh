# shellcheck shell=bash
# The Debian 13 tree that has the files of the image and the tools that assemble it; sourced, from the root of the
# workspace.

# Sets `debian` to the tree. It is built once; delete it to get Debian's updates.
debian_tree() {
  local installed unpacked work keys=/usr/share/keyrings/debian-archive-keyring.gpg
  installed=$(sed -n 's/^install //p' deploy/os/packages | xargs | tr ' ' ,)
  unpacked=$(sed -n 's/^unpack //p' deploy/os/packages | xargs)
  debian=$PWD/target/os/debian-$(sha256sum <<<"$installed $unpacked" | cut -c 1-12)
  [[ ! -d $debian ]] || return 0
  deploy/prerequisites.sh mmdebstrap debian-archive-keyring
  work=$debian.new
  rm -rf --one-file-system "$work"
  mkdir -p "${work%/*}"
  # Installing a kernel would build an initrd that nobody uses.
  # shellcheck disable=SC2016 # mmdebstrap's shell expands it
  UNPACKED=$unpacked mmdebstrap --quiet --variant=apt --include="$installed" --dpkgopt=force-unsafe-io \
    --customize-hook='mkdir "$1/debs" && cd "$1/debs" && export APT_CONFIG=$MMDEBSTRAP_APT_CONFIG &&
      kernel=$(apt-cache depends linux-image-amd64 | grep -om 1 "linux-image-[0-9].*") &&
      apt-get -qq -o APT::Sandbox::User=root download $kernel $UNPACKED' \
    trixie "$work" \
    "deb [signed-by=$keys] http://deb.debian.org/debian trixie main non-free-firmware" \
    "deb [signed-by=$keys] http://deb.debian.org/debian-security trixie-security main non-free-firmware"
  # Enough of dpkg's database to find a file's package.
  for package in "$work"/debs/*.deb; do
    dpkg-deb --fsys-tarfile "$package" | tar -xv --keep-directory-symlink -C "$work" |
      sed 's/^\.//' >"$work/var/lib/dpkg/info/$(dpkg-deb -f "$package" Package).list"
    dpkg-deb -W "$package" | tr '\t' ' ' >>"$work/unpacked"
  done
  rm -r "$work/debs"
  chroot "$work" find /usr/lib/modules -name '*.ko.xz' -exec xz -d {} +
  chroot "$work" depmod "$(ls "$work/usr/lib/modules")"
  mv "$work" "$debian"
}
