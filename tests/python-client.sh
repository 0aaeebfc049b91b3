#!/usr/bin/env bash
# Puts Python's gRPC below target/python-client, for the test of docs/reference/api.md. Installs nothing else.
set -euo pipefail
cd "$(dirname "$0")/.."
to=$PWD/target/python-client
packages=tests/python-client.txt
cmp -s "$packages" "$to/installed" && exit 0
rm -rf "$to"
python3 -m venv "$to"
"$to/bin/pip" install --quiet --disable-pip-version-check --only-binary :all: --require-hashes -r "$packages"
cp "$packages" "$to/installed"
