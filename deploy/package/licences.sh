# shellcheck shell=bash
# shellcheck disable=SC2154 # variables of package.sh and deploy/os/build.sh
# The licences and the SBOM of a staging tree; sourced.

# Writes the licence texts and the SBOM, of the crates that the programs link and of the components.
# Arguments: the tree, the target, the packages of the programs.
stage_licences() {
  local root=$1 target=$2 packages=("${@:3}") doc=$1/usr/share/doc/muster name directory
  cp LICENSE "$doc/copyright"
  cp CHANGELOG.md "$doc"
  cp -rL "$components/licenses" "$doc/licenses/components"
  # No download of catatonit has the whole text of its licence.
  cp /usr/share/common-licenses/GPL-2 "$doc/licenses/components/GPL-2.0.txt"
  cargo tree --locked --target "$target" --edges normal --prefix none --format '{p}' \
    "${packages[@]/#/--package=}" | cut -d ' ' -f 1,2 | sort -u >"$work/linked"
  cargo metadata --locked --format-version 1 --filter-platform "$target" |
    jq --rawfile linked "$work/linked" '($linked | split("\n")) as $linked
      | [.packages[] | select("\(.name) v\(.version)" | IN($linked[]))]' >"$work/crates.json"
  jq -r '.[] | select(.source) | "\(.name)-\(.version) \(.manifest_path | rtrimstr("/Cargo.toml"))"' "$work/crates.json" |
    while read -r name directory; do
      find "$directory" -maxdepth 1 -type f -iregex '.*/\(licen[cs]e\|copying\|copyright\|notice\)[^/]*' \
        -exec install -D -m 0644 -t "$doc/licenses/crates/$name" {} +
    done
  jq --arg version "$version" --slurpfile bundled "$root/usr/lib/muster/components.json" -f deploy/package/sbom.jq \
    "$work/crates.json" >"$root/usr/share/muster/sbom.cdx.json"
}
