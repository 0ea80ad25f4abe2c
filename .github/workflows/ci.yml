# Runs all groups of .ci/run, a check for security advisories, and the steps of .ci/soak that need neither hours nor an idle machine.
name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  # Not part of .ci/run, because it downloads the RustSec database, and its result changes without a commit.
  advisories:
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    container: rust:1.100-bookworm
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - run: cargo install --locked --debug cargo-deny --version 0.20.2
      - run: cargo deny --locked check advisories

  checks:
    name: ${{ matrix.command }}
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    strategy:
      fail-fast: false
      matrix:
        command:
          # .ci/test-steps checks that these jobs cover every group.
          - .ci/run --all lint clippy test long-units simulations commit-seed compat
          - .ci/run --all processes upgrades faults no-test-features benches
          - .ci/run --all conformance go java python rust typescript client-clusters console
          - .ci/run --all docs deploy kubernetes packages etcd
          - .ci/soak faults deploy clients console
          - .ci/soak packages
          - .ci/soak archive
    # .ci/install needs Debian, and the tests mount file systems and start containers.
    container:
      image: rust:1.100-bookworm
      options: --privileged --init
    steps:
      - uses: actions/checkout@v4
        with:
          # The upgrade and compatibility checks build earlier releases.
          fetch-depth: 0
          persist-credentials: false
      - uses: ./.github/actions/toolchains
      - uses: actions/cache@v4
        with:
          path: |
            ~/.cache/kvstore-ci
            ~/.cache/kvstore-tools
          key: ${{ matrix.command }}-${{ hashFiles('Cargo.lock', '.ci/install') }}
      - run: rustup component add clippy rustfmt
      - run: ${{ matrix.command }}
