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

stage_programs() {
  local name
  for name in musterd musterctl muster-init; do strip_program "$bin/$name" "$root/usr/bin/$name"; done
}

stage_components() {
  local name
  [[ $components ]] || fetch_components "$root/usr/bin/musterctl" "$PWD/target/components"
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
