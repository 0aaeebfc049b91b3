#!/usr/bin/env bash
# Makes the Debian tree of the node image, for image.sh. The packages are only unpacked and none of their programs
# runs, so this works for any architecture and user.
#
#   base.sh ARCHITECTURE DIR
set -euo pipefail
architecture=$1 root=$2 suite=trixie mirror=${DEBIAN_MIRROR:-http://deb.debian.org}
packages=(
  base-files bash coreutils grep iproute2 # the entry program
  nftables iptables conntrack netbase     # kube-proxy and the pod network
  mount util-linux e2fsprogs              # volumes
  libseccomp2 libgcc-s1                   # runc, musterd
)
# As in distroless images, scanners find the packages in status.d.
# shellcheck disable=SC2016 # the hook's shell expands them
list='mkdir -p "$1/var/lib/dpkg/status.d"; for deb in "$1"/var/cache/apt/archives/*.deb; do
  dpkg-deb -f "$deb" >"$1/var/lib/dpkg/status.d/$(dpkg-deb -f "$deb" Package)"; done'
mmdebstrap --quiet --mode=chrootless --variant=extract --architectures="$architecture" --skip=check/chrootless \
  --keyring=/usr/share/keyrings/debian-archive-keyring.gpg --include="${packages[*]} ca-certificates" \
  --skip=essential/unlink --extract-hook="$list" $suite "$root" \
  "deb $mirror/debian $suite main" "deb $mirror/debian-security $suite-security main"

cd "$root"
rm -rf dev/* etc/{apt,hostname,resolv.conf} var/cache/* var/lib/apt usr/share/{info,lintian,locale,man}
find usr/share/doc -type f ! -name copyright -delete
find . -type f -perm /6000 -exec chmod ug-s {} +
# The rest is what the packages' scripts would do.
chmod 1777 tmp var/tmp # only root unpacks them so
mkdir -p etc/{muster,ssl/certs}
cat usr/share/ca-certificates/mozilla/*.crt >etc/ssl/certs/ca-certificates.crt
echo 'root:x:0:0:root:/root:/bin/bash' >etc/passwd
echo 'root:x:0:' >etc/group
ln -sf bash usr/bin/sh
ln -sfn /run var/run
