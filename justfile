# Shortcuts for https://just.systems. CONTRIBUTING.md describes the scripts.

# Lints, rustdoc, unit and in-process tests; needs no root
check:
    tests/check.sh

# The unit tests with this text in their names
unit *text:
    tests/unit.sh {{ text }}

# The gate, or the named suites; needs root
test *suites:
    tests/run.sh {{ suites }}

# Rewrite the generated pages, golden files and snapshots; then read `git diff`
bless:
    MUSTER_BLESS=1 INSTA_UPDATE=always deploy/cargo.sh nextest run
