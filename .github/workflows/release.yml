# Builds the files of the tag vX.Y.Z, and attaches them to a draft release. This workflow has never run; actionlint accepts it.
# It gets only the public key, from the repository's variable RELEASE_PUBLIC_KEY. Sign the files before you publish the
# draft: see docs/development/release.md.
name: release
on:
  push:
    tags: ["v[0-9]+.[0-9]+.[0-9]+"]
permissions:
  contents: read
jobs:
  build:
    runs-on: ubuntu-24.04
    # The scripts install Debian packages, and the node image is built in a chroot with mounts.
    container:
      image: rust:1-bookworm
      options: --privileged --init
    timeout-minutes: 360
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0
          persist-credentials: false
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - name: Write the public key
        env:
          KEY: ${{ vars.RELEASE_PUBLIC_KEY }}
        run: |
          printf 'untrusted comment: Muster\n%s\n' "${KEY:?set the variable RELEASE_PUBLIC_KEY}" >"$RUNNER_TEMP/release.key.pub"
      - run: deploy/release.sh "${GITHUB_REF_NAME#v}" "$GITHUB_REF_NAME" --kubernetes stable --key "$RUNNER_TEMP/release.key"
      - uses: actions/upload-artifact@v7
        with:
          name: dist
          path: dist
  draft:
    needs: build
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v8
        with:
          name: dist
          path: dist
      - env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
        run: gh release create "$GITHUB_REF_NAME" dist/* --draft --verify-tag --title "Muster ${GITHUB_REF_NAME#v}" --notes 'Not signed yet.'
