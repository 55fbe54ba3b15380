# The checks themselves are in .ci/run: see docs/internals/ci.md.
name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  tests:
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    container:
      image: rust:1.95-trixie
      # The tests of containers make network and mount namespaces, and orphaned processes have to be reaped.
      options: --privileged --init
    steps:
      - uses: actions/checkout@v5
        with:
          # The tests of upgrades build the releases from history.
          fetch-depth: 0
          persist-credentials: false
      - uses: actions/setup-node@v5
        with:
          node-version: 20
      - run: git config --global --add safe.directory '*'
      - name: Gate
        if: github.event_name == 'push' || github.event_name == 'pull_request'
        run: .ci/run
        timeout-minutes: 90
      - name: Full
        if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
        run: .ci/run full

  checks:
    name: ${{ matrix.step }}
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    strategy:
      fail-fast: false
      matrix:
        step: [advisories, msrv, workflow]
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - if: matrix.step == 'workflow'
        run: GOBIN="$HOME/.cargo/bin" go install github.com/rhysd/actionlint/cmd/actionlint@v1.7.12
      - run: .ci/run ${{ matrix.step }}
