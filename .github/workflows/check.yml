# Lints, rustdoc, unit and in-process tests. This workflow has never run; actionlint accepts it.
name: check
on:
  pull_request:
  push:
    branches: [main]
permissions:
  contents: read
concurrency:
  group: check-${{ github.ref }}
  cancel-in-progress: true
jobs:
  check:
    runs-on: ubuntu-24.04
    # The script installs Debian packages.
    container:
      image: rust:1-bookworm
      options: --init
    timeout-minutes: 90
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
      - run: tests/check.sh
        env:
          CARGO_INCREMENTAL: 0
