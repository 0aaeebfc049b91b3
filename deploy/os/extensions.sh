# shellcheck shell=bash
# The extensions in an image; sourced by build.sh and by assemble.sh.

# Copies them into the image's own files, on the host. Arguments: that directory, that of --secure-boot or '', the files.
stage_extensions() { :; }

# Checks them against the finished root, in the Debian tree. Argument: the root.
check_extensions() { :; }
