# Builds the files of a tagged commit, and attaches them to a draft release. See tools/packaging/README.md.
name: release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

defaults:
  run:
    shell: bash

jobs:
  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    # The binary needs the C library of this system or a later one. rustup selects the compiler from rust-toolchain.toml.
    container: rust:1-bookworm
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      # The task reads the tag and the time of the commit, and the checkout belongs to another user.
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: cargo xtask release
      - uses: actions/upload-artifact@v4
        with:
          name: artifacts
          path: target/artifacts
          if-no-files-found: error

  # A separate job, so that no build script runs with the permission to write.
  draft:
    needs: build
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v4
        with:
          name: artifacts
      - run: sha256sum --check --strict SHA256SUMS
      - run: |
          gh release create "$GITHUB_REF_NAME" ./* --draft --verify-tag --title "Corelog ${GITHUB_REF_NAME#v}" \
            --notes "See the [changelog]($GITHUB_SERVER_URL/$GH_REPO/blob/$GITHUB_REF_NAME/CHANGELOG.md)."
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
