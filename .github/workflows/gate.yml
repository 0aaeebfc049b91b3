# What every change must pass. This workflow has never run; actionlint accepts it.
name: gate
on:
  pull_request:
  push:
    branches: [main]
permissions:
  contents: read
concurrency:
  group: gate-${{ github.ref }}
  cancel-in-progress: true
jobs:
  gate:
    runs-on: ubuntu-24.04
    # The scripts install Debian packages. The lab makes namespaces, mounts and cgroups, so it needs the privileges.
    container:
      image: rust:1-bookworm
      options: --privileged --init
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v7
        with:
          # The tests build earlier releases from their commits.
          fetch-depth: 0
          persist-credentials: false
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      # The dependencies. Cargo compiles the workspace again, because a checkout is newer than any cache.
      - uses: actions/cache@v6
        with:
          path: |
            /usr/local/cargo/bin/cargo-nextest
            /usr/local/cargo/registry
            target/debug/build/*
            !target/debug/build/muster*
          key: ${{ github.job }}-${{ hashFiles('Cargo.lock', 'Cargo.toml', 'rust-toolchain.toml', '.cargo/config.toml') }}
      - run: .ci/run
      - if: failure()
        uses: actions/upload-artifact@v7
        with:
          name: reports
          path: target/reports
