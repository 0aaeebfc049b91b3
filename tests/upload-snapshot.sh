#!/usr/bin/env bash
# Runs deploy/upload-snapshot against MinIO on loopback, which verifies signatures and digests as S3 does.
# Debian has no S3 server that runs alone. So this takes `minio` from the PATH, or else conda-forge's by micromamba.
set -euo pipefail
cd "$(dirname "$0")/.."
deploy/prerequisites.sh age curl iproute2 strace
fail() { echo "upload-snapshot.sh: $*" >&2; exit 1; }

PATH=$PATH:$PWD/target/minio/bin
if ! command -v minio >/dev/null; then
  command -v micromamba >/dev/null || fail 'cannot install MinIO: put minio or micromamba on the PATH'
  rm -rf target/minio
  micromamba create --quiet --yes --prefix "$PWD/target/minio" --channel conda-forge minio-server=2025.01.20.14.49.07
fi

work=$(mktemp -d)
trap 'jobs -p | xargs -r kill; wait; rm -rf "$work"' EXIT
export no_proxy=127.0.0.1
# Secrets of AWS have these characters.
secret=$(head -c 18 /dev/urandom | base64)/+x
hook=$work/upload-snapshot snapshot=$work/snapshots/000007-20260102T030405Z.db

# MinIO cannot choose a port. Another program may have taken this one.
start_server() {
  local port server
  for port in $(shuf -n 5 -i 20000-29999); do
    MINIO_ROOT_USER=muster MINIO_ROOT_PASSWORD=$secret MINIO_SITE_REGION=eu-central-1 MINIO_BROWSER=off \
      MINIO_UPDATE=off HOME=$work minio server --quiet --address "127.0.0.1:$port" "$work/data" &>"$work/log" &
    server=$! store=http://127.0.0.1:$port
    while kill -0 $server 2>/dev/null; do
      ((SECONDS < deadline)) || break 2
      ! ss -Hltnp "sport = $port" | grep -q "pid=$server," || ! s3 -X PUT "$store/backups" 2>/dev/null || return 0
      sleep 0.2
    done
  done
  fail "MinIO did not start: $(<"$work/log")"
}

# Prints the options of curl for a secret and a region, as docs/guide/backups.md has them.
credentials() { printf '%s\n' "aws-sigv4 = aws:amz:${2:-eu-central-1}:s3" "user = muster:$1"; }
configure() { { echo "url = $store/$1"; credentials "${@:2}"; } >"$hook.curl"; }
s3() {
  curl --disable --config <(credentials "$secret") -fsS --max-time 60 -H 'x-amz-content-sha256: UNSIGNED-PAYLOAD' "$@"
}
keys() { s3 "$store/backups" | grep -Po '<Key>\K[^<]+' | xargs; }

# Runs the hook, and records the arguments and the environment of every program that it starts.
upload() {
  local code=0
  strace -f -qq -v -s 4096 -e trace=execve -e signal=none -o "$work/programs" "$hook" "$snapshot" cp-1 \
    &>"$work/output" || code=$?
  grep -q upload-snapshot "$work/programs" || fail "no program was recorded: $(<"$work/output")"
  leaks=$(grep -lF -- "$secret" "$work/programs" "$work/output" || true)
  [[ $(ls -A "$work/snapshots") == "${snapshot##*/}" ]] || fail 'the hook left a file'
  return $code
}
passes() {
  upload || fail "the upload failed: $(<"$work/output")"
  [[ ! $leaks ]] || fail "the secret is in $leaks"
}
# A node shows the last line.
fails() {
  ! upload || fail "the upload succeeded, expected '$1'"
  [[ ! $leaks ]] || fail "the secret is in $leaks"
  tail -n 1 "$work/output" | grep -q "$1" || fail "expected '$1': $(<"$work/output")"
}
# Replaces curl with a script that runs a command before it.
before_curl() {
  printf '#!/bin/sh\n%s\nexec %s "$@"\n' "$1" "$(command -v curl)" | install -D /dev/stdin "$work/bin/curl"
}

deadline=$((SECONDS + 180))
start_server
install deploy/upload-snapshot "$work"
mkdir "$work/snapshots"
# More than 1 MiB: curl then waits for the server's consent before it sends the body.
head -c 3000000 /dev/urandom >"$snapshot"
age-keygen -o "$work/key" 2>/dev/null
age-keygen -y "$work/key" >"$hook.recipients"

configure backups/prod/ "${secret}wrong"; fails '403 SignatureDoesNotMatch'
configure backups/prod/ "$secret" us-west-2; fails '400 AuthorizationHeaderMalformed'
configure missing/prod/ "$secret"
mv "$snapshot" "$work/large"
echo small >"$snapshot"; fails '404 NoSuchBucket'
mv "$work/large" "$snapshot"
# With a large body, some of these answers are lost with the connection.
for _ in {1..20}; do fails '404 NoSuchBucket\|that the bucket exists'; done
configure backups/prod "$secret"; fails 'ends with a slash'
store=http://127.0.0.1:1 configure backups/prod/ "$secret"; fails 'Failed to connect'
configure backups/prod/ "$secret"
before_curl "[ \$2 = --version ] || echo damage >>$work/snapshots/upload/cp-1-${snapshot##*/}.age"
PATH=$work/bin:$PATH fails '400 XAmzContentSHA256Mismatch\|400 BadDigest'
before_curl "[ \$2 != --version ] || exec echo curl 7.81.0"
PATH=$work/bin:$PATH fails 'curl 7.81.0 cannot sign'
# The store gets Content-MD5, and compares it.
rm "$work/bin/curl"
printf '#!/bin/sh\necho %032d\n' 0 | install /dev/stdin "$work/bin/md5sum"
PATH=$work/bin:$PATH fails '400 BadDigest'
[[ ! $(keys) ]] || fail "a failed upload stored $(keys)"

# A call may be repeated.
passes; passes
key=prod/cp-1-${snapshot##*/}.age
[[ $(keys) == "$key" ]] || fail "the store has '$(keys)', expected $key"
s3 "$store/backups/$key" | age --decrypt -i "$work/key" | cmp - "$snapshot"

# A bucket whose objects cannot be deleted for a day.
s3 -X PUT -H 'x-amz-bucket-object-lock-enabled: true' "$store/locked"
rule='<Rule><DefaultRetention><Mode>COMPLIANCE</Mode><Days>1</Days></DefaultRetention></Rule>'
s3 -X PUT "$store/locked?object-lock=" \
  --data "<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled>$rule</ObjectLockConfiguration>"
configure locked/prod/ "$secret"; passes
s3 --head "$store/locked/$key" | grep -i 'object-lock-mode: COMPLIANCE' >/dev/null || fail 'the object is not locked'

# The search finds a secret among the arguments.
# shellcheck disable=SC2016 # the hook expands it
sed -i 's|curl --disable|& --user "$(sed -n "s/^user = //p" "$0.curl")"|' "$hook"
{ upload && [[ $leaks ]]; } || fail 'a secret among the arguments was not found'
echo 'upload-snapshot.sh: all checks passed'
