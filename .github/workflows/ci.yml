# Runs the full test tier on every change, and the long tier every night. See tests/README.md.
name: ci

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
  group: ${{ github.workflow }}-${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

defaults:
  run:
    shell: bash

jobs:
  full:
    if: github.event_name == 'push' || github.event_name == 'pull_request'
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    strategy:
      fail-fast: false
      matrix:
        # Without arguments, .ci/run runs all other stages.
        arguments: ["", packages pipelines upstream]
    container:
      # The runner installs Debian 12's packages. rustup selects the compiler from rust-toolchain.toml.
      image: rust:1-bookworm
      # The tests mount file systems and use io_uring, which Docker forbids by default.
      options: --privileged --init
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      # The simulator derives seeds from the commit hash, and the checkout belongs to another user.
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      # Keeps the compiled dependencies.
      - uses: Swatinem/rust-cache@v2
        with:
          save-if: ${{ github.ref == 'refs/heads/main' }}
      - uses: ./.github/actions/toolchains
      - uses: taiki-e/install-action@v2
        with:
          tool: cargo-nextest@0.9.132
      - run: .ci/run ${{ matrix.arguments }}
      - uses: actions/upload-artifact@v4
        if: failure()
        with:
          name: logs-${{ strategy.job-index }}
          path: |
            target/nextest
            target/test-logs

  long:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    strategy:
      fail-fast: false
      matrix:
        # A hosted job may take six hours, so the tier is split. A test of xtask checks that these cover all stages.
        stages:
          - tests doctests
          - clients pipelines
          - upstream
          - lints counts docs audit
          - packaging
          - crash soak
          - mutants
          - miri fuzz
    container:
      image: rust:1-bookworm
      options: --privileged --init
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
          # The upgrade tests build the previous release from the history.
          fetch-depth: 0
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: ./.github/actions/toolchains
      - uses: taiki-e/install-action@v2
        with:
          tool: cargo-nextest@0.9.132
      - run: tests/run long packages ${{ matrix.stages }}
      - uses: actions/upload-artifact@v4
        if: failure()
        with:
          name: logs-${{ strategy.job-index }}
          path: |
            target/nextest
            target/test-logs
            tests/fuzz/artifacts
