#!/usr/bin/env bash
# Installs those of the Debian packages given as arguments that are missing, without starting their
# services. Needs root only if a package is missing. With --no-sudo as the first argument, it prints the
# command instead of asking for root.
set -euo pipefail
sudo=$(command -v sudo || true)
[[ ${1-} != --no-sudo ]] || { sudo=''; shift; }
# Twice: to make room for one package, apt may remove another that came from backports.
for _ in 1 2; do
  missing=()
  for package in "$@"; do
    dpkg-query -W -f '${Status}' "$package" 2>/dev/null | grep -q 'ok installed' || missing+=("$package")
  done
  ((${#missing[@]})) || exit 0
  as_root=()
  if ((EUID != 0)); then
    [[ $sudo ]] || { echo "missing packages: ${missing[*]}; run as root: apt-get install ${missing[*]}" >&2; exit 1; }
    as_root=(sudo)
  fi
  echo "installing ${missing[*]}"
  # RUNLEVEL=1: the packages' maintainer scripts do not start their daemons (invoke-rc.d).
  "${as_root[@]}" apt-get update -q >/dev/null
  "${as_root[@]}" env RUNLEVEL=1 DEBIAN_FRONTEND=noninteractive \
    apt-get install -q -y --no-install-recommends "${missing[@]}" >/dev/null ||
    { echo "apt-get failed to install ${missing[*]}" >&2; exit 1; }
done
