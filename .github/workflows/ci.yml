# The checks on Linux are in .ci/run: see docs/internals/ci.md.
name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
  # From release.yml.
  workflow_call:

permissions:
  contents: read

concurrency:
  group: ${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  linux:
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 300
    container:
      image: rust:1.100-bookworm
      # The tests of containers make network and mount namespaces, and orphaned processes have to be reaped.
      options: --privileged --init
    env:
      ALL: ${{ github.event_name == 'schedule' || github.event_name == 'workflow_dispatch' || github.ref_type == 'tag' }}
    steps:
      - uses: actions/checkout@v7
        with:
          # The tests of upgrades build the releases from history.
          fetch-depth: 0
          persist-credentials: false
      - uses: actions/setup-node@v7
        with:
          node-version: 26
      # For the tools of conda-forge, without which a step fails.
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - run: git config --global --add safe.directory '*'
      - name: Gate
        if: env.ALL != 'true'
        run: .ci/run
        timeout-minutes: 90
      - name: All tiers
        if: env.ALL == 'true'
        run: .ci/run --keep-going all
        env:
          PROPTEST_RNG_SEED: ${{ github.run_id }}

  # .ci/run and the tests of the programs need Linux.
  macos:
    runs-on: macos-15
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: "3.11"
      - run: rustup toolchain install 1.100 --profile minimal --no-self-update && rustup default 1.100
      - run: cargo test --locked --features sim
      - run: cargo test --locked --lib -p client -p server -p gateway -p embed -p node
      - run: cargo run --locked --bin posthasted -- demo
      - run: PROFILE=dev client/python/tests/run

  # Users of the libraries do not get Cargo.lock, but the newest dependencies, and often the newest Rust.
  unlocked:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    container:
      image: rust:1-bookworm
      options: --init
    env:
      CARGO_RESOLVER_INCOMPATIBLE_RUST_VERSIONS: allow
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - run: rm Cargo.lock
      - run: cargo check --all-targets --features posthaste/simulator
      - run: cargo check --all-targets --features sim
      - run: cargo run --bin posthasted -- demo

  # Each night's search has a seed of its own, so together they go on where a fixed one would repeat itself.
  search:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    container:
      image: rust:1.100-bookworm
      options: --init
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - run: cargo run --locked --release --features sim --bin sim -- explore --for 2h --keep-going --seed "$GITHUB_RUN_ID"
      - if: failure()
        uses: actions/upload-artifact@v7
        with:
          name: failing-scenarios
          path: |
            target/explore/failures
            target/explore/running-*.toml

  checks:
    name: ${{ matrix.step }}
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    strategy:
      fail-fast: false
      matrix:
        step: [advisories, workflow]
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - if: matrix.step == 'workflow'
        uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - run: .ci/run ${{ matrix.step }}
