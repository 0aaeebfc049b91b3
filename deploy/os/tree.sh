# shellcheck shell=bash
# shellcheck disable=SC2154 # variables of assemble.sh
# Copies the allowed files of Debian into a new tree; sourced.

# Prints the entries of lists, without comments.
entries() { sed 's/#.*//' "$@" | tr -s ' ' '\n' | grep .; }

# Copies the paths on standard input into a tree, each with the target of its link.
copy_into() {
  local path
  while read -r path; do
    path=${path/#\/lib\//\/usr\/lib\/}
    echo "$path"
    [[ ! -L $path ]] || readlink -e "$path"
  done | sort -u | xargs -r cp -a --parents -t "$1"
}

# Prints the files that match the patterns on standard input. A pattern without a match is a mistake.
expand() {
  local pattern
  while read -r pattern; do compgen -G "$pattern" || { echo "Debian has no $pattern" >&2 && return 1; }; done
}

# Prints the files of the kernel modules in these lists, with those that they need and their firmware. An entry is a
# name, or a path below kernel/.
modules() {
  local entry names
  names=$(entries "$@" | while read -r entry; do
    if [[ $entry == */* ]]; then
      expand <<<"/usr/lib/modules/$kernel/kernel/$entry" | xargs -I {} find {} -name '*.ko' -printf '%f\n' | sed 's/\.ko$//'
    else
      echo "$entry"
    fi
  done)
  xargs modprobe --set-version "$kernel" --show-depends --all <<<"$names" | awk '$1 == "insmod" { print $2 }' | sort -u >needed
  cat needed
  printf "/usr/lib/modules/$kernel/modules.%s\n" builtin builtin.modinfo order
  xargs modinfo -F firmware <needed | while read -r entry; do compgen -G "/usr/lib/firmware/$entry" || true; done
}

# Makes the tree `initrd` or `root` from its lists, its directory here, and further directories.
make_tree() {
  local tree=$1 directory lists=(/srv/lists/"$1"*.modules)
  mkdir -p "$tree"/{dev,etc,proc,run,sys,tmp,usr/{bin,sbin,lib,lib64}}
  for directory in bin sbin lib lib64; do ln -s usr/$directory "$tree/$directory"; done
  entries /srv/lists/common.files /srv/lists/"$tree"*.files | expand | copy_into "$tree"
  [[ $tree == initrd ]] || lists+=(/srv/lists/initrd*.modules)
  [[ $drivers != all ]] || lists+=(/srv/lists/@(initrd|"$tree")*.drivers)
  modules "${lists[@]}" | copy_into "$tree"
  depmod -b "$tree" "$kernel"
  for directory in /srv/common "/srv/$tree" "${@:2}" ${emulation:+/srv/emulation}; do
    cp -r --remove-destination "$directory/." "$tree"
  done
  cp os-release "$tree/usr/lib/os-release"
  ln -s ../usr/lib/os-release "$tree/etc/os-release"
  # Libraries that are loaded later are in the lists.
  find "$tree" -type f \( -executable -o -name '*.so*' \) -print0 | { xargs -0 ldd 2>/dev/null || true; } >linked
  ! grep 'not found' linked || return 1
  grep -Po '=> \K/(usr/)?lib\S+' linked | sort -u | copy_into "$tree"
  # A checkout's modes depend on its umask.
  chmod -R u=rwX,go=rX "$tree"
}

# Prints a directory as a cpio archive that depends only on its content.
archive() {
  find "$1" -exec touch -h -d "@$SOURCE_DATE_EPOCH" {} +
  (cd "$1" && find . | sort | cpio --quiet -o -H newc --reproducible -R 0:0)
}

# Adds the packages that these trees have files of to the SBOM and the licences of the first.
add_debian_licences() {
  local name sbom=$1/usr/share/muster/sbom.cdx.json
  { dpkg-query -W -f '${Package} ${Version}\n' && cat /unpacked; } | sort >versions
  find "$@" -type f -printf '/%P\n' | sort -u >used
  grep -lxFf used /var/lib/dpkg/info/*.list | sed -E 's|.*/||; s/(:amd64)?\.list$//' | sort -u | join - versions >packages
  while read -r name _; do
    [[ ! -e /usr/share/doc/$name/copyright ]] ||
      install -D -m 0644 "/usr/share/doc/$name/copyright" "$1/usr/share/doc/$name/copyright"
  done <packages
  jq --rawfile packages packages '.metadata.component += {type: "operating-system", name: "muster-os"}
    | .components += [$packages | splits("\n") | select(. != "") | split(" ") | {
      type: "library", name: .[0], version: .[1], purl: "pkg:deb/debian/\(.[0])@\(.[1] | @uri)?distro=debian-13"
    }]' "$sbom" >sbom.json
  mv sbom.json "$sbom"
}
