#!/bin/sh
# A FlexVolume driver that stands in for network storage in the demo and the tests. Local machines see the same files, so
# it mounts the directory that the volume's option `path` names. Copy it to this file of each machine:
#
#   /var/lib/kubelet/volumeplugins/muster~shared/shared
set -eu
case $1 in
  init) echo '{"status": "Success", "capabilities": {"attach": false}}' && exit ;;
  mount) mount --bind "$(echo "$3" | sed 's/.*"path":"\([^"]*\)".*/\1/')" "$2" ;;
  unmount) umount "$2" ;;
  *) echo '{"status": "Not supported"}' && exit ;;
esac
echo '{"status": "Success"}'
