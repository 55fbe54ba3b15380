# Runs all checks on a tag, builds its release artefacts, and keeps them with the run. It publishes nothing.
name: Release artefacts

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

env:
  # The maintainer of the .deb, from the repository's variables.
  DEBEMAIL: ${{ vars.DEBEMAIL }}
  DEBFULLNAME: ${{ vars.DEBFULLNAME }}

jobs:
  version:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - name: Check that the tag is the version
        run: grep -Fx "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - name: Check that the chart has that version
        run: |
          grep -Fx "version: ${GITHUB_REF_NAME#v}" node/package/chart/Chart.yaml
          grep -Fx "appVersion: ${GITHUB_REF_NAME#v}" node/package/chart/Chart.yaml
      - name: Check that the repository has the variable DEBEMAIL
        run: grep @ <<<"$DEBEMAIL"

  ci:
    needs: version
    uses: ./.github/workflows/ci.yml

  linux:
    needs: ci
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 90
    container:
      image: rust:1.100-bookworm
      options: --init
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - run: apt-get update -qq && apt-get install -y -qq python3-venv
      - run: node/package/build
      - run: client/python/tests/run target/packages/*.whl
      - uses: actions/upload-artifact@v7
        with:
          name: posthaste-${{ github.ref_name }}-${{ runner.os }}-${{ runner.arch }}
          path: target/packages
          if-no-files-found: error

  oldest-glibc:
    needs: linux
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 30
    container:
      # It has glibc 2.28.
      image: almalinux:8
      options: --init
    steps:
      - run: dnf install -y -q git gzip tar python3.11
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v8
        with:
          name: posthaste-${{ github.ref_name }}-${{ runner.os }}-${{ runner.arch }}
          path: target/packages
      - run: tar -xf target/packages/*.tar.gz -C target --strip-components 1 && target/bin/posthasted demo
      - run: PYTHON=python3.11 client/python/tests/run target/packages/*.whl -k manual

  image:
    needs: ci
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - run: docker build -f node/package/Dockerfile -t posthaste -t "posthaste:${GITHUB_REF_NAME#v}" .
      - run: docker run --rm --init --network none --entrypoint env posthaste -i /usr/bin/posthasted demo
      - run: docker save --output "posthaste-image-$RUNNER_ARCH.tar" posthaste
      - uses: actions/upload-artifact@v7
        with:
          name: posthaste-${{ github.ref_name }}-image-${{ runner.arch }}
          path: posthaste-image-*.tar
          if-no-files-found: error

  chart:
    needs: ci
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - run: .ci/run chart
      - uses: actions/upload-artifact@v7
        with:
          name: posthaste-${{ github.ref_name }}-chart
          path: target/packages
          if-no-files-found: error

  playground:
    needs: ci
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - run: sim/playground/build
      - uses: actions/upload-artifact@v7
        with:
          name: posthaste-${{ github.ref_name }}-playground
          path: target/playground/site
          if-no-files-found: error

  macos:
    needs: ci
    runs-on: macos-15
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: "3.11"
      - run: rustup toolchain install 1.100 --profile minimal --no-self-update && rustup default 1.100
      - run: node/package/build
      - run: tar -xf target/packages/*.tar.gz -C target --strip-components 1 && target/bin/posthasted demo
      - run: client/python/tests/run target/packages/*.whl
      - uses: actions/upload-artifact@v7
        with:
          name: posthaste-${{ github.ref_name }}-${{ runner.os }}-${{ runner.arch }}
          path: target/packages
          if-no-files-found: error
