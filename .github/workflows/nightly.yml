# Every suite, those of Muster OS included, and the advisories. This workflow has never run; actionlint accepts it.
# A hosted runner may lack the time or the disk space for all suites. Name a runner of your own in `runs-on` then.
name: nightly
on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
permissions:
  contents: read
jobs:
  # A job of its own, so that a new advisory hides no result of a test.
  advisories:
    runs-on: ubuntu-24.04
    container:
      image: rust:1-bookworm
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - run: tests/advisories.sh
  all:
    runs-on: ubuntu-24.04
    # The scripts install Debian packages. The lab makes namespaces, mounts and cgroups, so it needs the privileges.
    container:
      image: rust:1-bookworm
      options: --privileged --init
    timeout-minutes: 360
    steps:
      - uses: actions/checkout@v7
        with:
          # The tests build earlier releases from their commits.
          fetch-depth: 0
          persist-credentials: false
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: tests/run.sh --all
      - if: failure()
        uses: actions/upload-artifact@v7
        with:
          name: reports
          path: target/reports
