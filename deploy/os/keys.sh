#!/usr/bin/env bash
# Makes an owner's keys for Secure Boot and for the TPM's policy.
#
#   deploy/os/keys.sh DIR [SHA256 | CERTIFICATE]...
#
# DIR must not exist. The firmware also trusts each Authenticode digest and each certificate (PEM or DER), for the option
# ROMs of its cards. Then: deploy/os/build.sh --secure-boot DIR
set -euo pipefail
umask 077
fail() { echo "keys.sh: $1" >&2 && exit 1; }
[[ ${1-} && $1 != -* ]] || { sed -n '2,7s/^# \{0,1\}//p' "$0" >&2 && exit 64; }
[[ ! -e $1 ]] || fail "$1 exists; name a new directory, because machines may trust the keys in this one"
"$(dirname -- "$0")/../prerequisites.sh" openssl efitools
directory=$(realpath -m -- "$1") owner=$(</proc/sys/kernel/random/uuid)
mkdir -p "${directory%/*}"
work=$(mktemp -d "$directory.XXXXXX")
trap 'rm -rf -- "$work"' EXIT

# Prints the certificate on standard input as an EFI signature list.
as_list() { cat >"$work/pem" && cert-to-efi-sig-list -g "$owner" "$work/pem" "$work/list" && cat "$work/list"; }

for name in PK KEK db; do
  # Many firmwares know only RSA with 2,048 bits. None checks the dates.
  openssl req -x509 -newkey rsa:2048 -nodes -days 36500 -subj "/CN=Muster OS $name $owner" \
    -keyout "$work/$name.key" -out "$work/$name.crt" 2>/dev/null
  as_list <"$work/$name.crt" >"$work/$name.esl"
done
for certificate in "${@:2}"; do
  if [[ $certificate =~ ^[0-9A-Fa-f]{64}$ ]]; then
    # The type and the sizes of a list with one digest, and no owner.
    printf '2616C4C14C509240ACA941F9369343284C0000000000000030000000%032d%s' 0 "${certificate^^}" | basenc -d --base16 >>"$work/db.esl"
    continue
  fi
  pem=$(openssl x509 -in "$certificate" 2>/dev/null) || fail "$certificate is neither a SHA-256 digest nor a certificate in PEM or DER"
  as_list <<<"$pem" >>"$work/db.esl"
done
for pair in PK:PK KEK:PK db:KEK; do
  name=${pair%:*} signer=$work/${pair#*:}
  sign-efi-sig-list -g "$owner" -k "$signer.key" -c "$signer.crt" "$name" "$work/$name.esl" "$work/$name.auth" >/dev/null
done
openssl genrsa -out "$work/pcr.key" 2048 2>/dev/null
openssl pkey -in "$work/pcr.key" -pubout -out "$work/pcr.pub"
rm "$work"/{pem,list,*.esl}
mv -T -- "$work" "$directory"
cat <<TEXT
Wrote $directory. Back it up: its machines boot and unlock only images that are signed with db.key and pcr.key.
Builds do not need PK.key and KEK.key, so keep those offline.

Next: deploy/os/build.sh --secure-boot $directory
TEXT
