#!/usr/bin/env bash
# Clears the TPM of a virtual machine that is off, as its firmware's menu would. For the demo and the tests.
#
#   deploy/os/clear-tpm.sh DIR      the state of swtpm
set -euo pipefail
cd -- "$1"
swtpm socket --tpm2 --tpmstate dir=. --server type=unixio,path=clear.sock --flags not-need-init,startup-clear &
trap 'kill $!; wait; rm -f clear.sock' EXIT
# TPM2_Clear by the platform's hierarchy, with an empty password.
reply=$(basenc -d --base16 <<<80020000001B000001264000000C00000009400000090000000000 |
  socat -t 10 - UNIX-CONNECT:clear.sock,retry=100,interval=0.1,shut-none,readbytes=10 | basenc --base16)
[[ ${reply:12} == 00000000 ]] || { echo "clear-tpm.sh: the TPM has answered $reply" >&2 && exit 1; }
