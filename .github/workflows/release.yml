# Builds the release artefacts of a tag, and keeps them with the run. It publishes nothing.
name: Release artefacts

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    container:
      # Its glibc, 2.36, is the oldest on which the artefacts run.
      image: rust:1.95-bookworm
      options: --init
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Check that the tag is the version
        run: grep -Fx "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - run: apt-get update -qq && apt-get install -y -qq python3-venv
      - run: cargo install --locked cargo-deb@3.8.0
      - run: node/package/build
      - run: client/python/tests/run target/packages/*.whl
      - uses: actions/upload-artifact@v4
        with:
          name: posthaste-${{ github.ref_name }}
          path: target/packages
          if-no-files-found: error
