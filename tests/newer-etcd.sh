#!/usr/bin/env bash
# Puts etcd 3.5 of Debian 13 below target/etcd-3.5, for the tests with several versions. Installs nothing,
# and leaves the configuration of apt alone.
set -euo pipefail
cd "$(dirname "$0")/.."
to=$PWD/target/etcd-3.5
[[ ! -x $to/usr/bin/etcd ]] || exit 0
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
mkdir -p "$work/lists/partial" "$work/files" target
keys=/usr/share/keyrings/debian-archive-keyring.gpg
echo "deb [signed-by=$keys] http://deb.debian.org/debian trixie main" >"$work/sources"
apt=(apt-get -qq -o "Dir::Etc::SourceList=$work/sources" -o Dir::Etc::SourceParts=- -o Dir::Cache::pkgcache=
  -o Dir::Cache::srcpkgcache= -o "Dir::State::Lists=$work/lists" -o APT::Sandbox::User=root)
cd "$work/files"
"${apt[@]}" update
"${apt[@]}" download etcd-server etcd-client
for package in *.deb; do dpkg-deb -x "$package" "$work/root"; done
rm -rf "$to"
mv "$work/root" "$to"
