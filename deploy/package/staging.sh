# shellcheck shell=bash
# shellcheck disable=SC2154 # variables of package.sh
# The staging tree of deploy/package.sh, below $root/usr; sourced.

# Copies files, as hard links if that is possible.
link_or_copy() { cp -al "$@" 2>/dev/null || cp -a --remove-destination "$@"; }

stage() {
  mkdir -p "$root"/usr/{bin,lib/muster,share/{muster,man/man1,doc/muster/licenses}}
  stage_programs
  stage_components
  stage_manuals
  cp -r deploy/{drivers,greenboot,monitoring,upload-snapshot} "$root/usr/share/muster"
  stage_licences "$root" "$target" musterd musterctl muster-boot
  chmod -R u=rwX,go=rX "$root"
  find "$root" -exec touch -h -d "@$SOURCE_DATE_EPOCH" {} +
}

# Fails unless the file is a program of the chosen architecture: e_machine in elf(5).
check_architecture() {
  [[ -f $1 ]] || fail "$1 is missing"
  [[ $(od -An -tx1 -j18 -N2 -- "$1") == "$elf_machine" ]] ||
    fail "$1 is no program for $architecture: give another --architecture"
}

stage_programs() {
  local name
  for name in musterd musterctl muster-init; do
    check_architecture "$bin/$name"
    "$machine-linux-gnu-strip" -o "$root/usr/bin/$name" "$bin/$name"
  done
}

stage_components() {
  local name
  if [[ ! $components ]]; then
    deploy/prerequisites.sh curl ca-certificates
    components=$PWD/target/components-$architecture
    run musterctl components fetch "$components" --architecture "$machine"
  fi
  for name in $(jq -r '.[].files[]' "$components/components.json"); do
    check_architecture "$components/$name"
    cp --reflink=auto -- "$components/$name" "$root/usr/lib/muster"
  done
  cp "$components/components.json" "$root/usr/lib/muster"
}

stage_manuals() {
  local share=$root/usr/share
  run musterctl man "$share/man/man1"
  run musterd man "$share/man/man1" 2>/dev/null
  gzip -9n "$share"/man/man1/*
  run musterctl completion bash | install -D -m 0644 /dev/stdin "$share/bash-completion/completions/musterctl"
  run musterctl completion zsh | install -D -m 0644 /dev/stdin "$share/zsh/site-functions/_musterctl"
  run musterctl completion fish | install -D -m 0644 /dev/stdin "$share/fish/vendor_completions.d/musterctl.fish"
}
