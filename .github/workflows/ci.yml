# Checks each change with .ci/run. The longer tests run each week, and for a tag vVERSION, whose release is then
# built on both architectures and published.
#
# The image pins the toolchain, because a new Rust brings new lints. Raise it in all jobs at once.
name: CI

on:
  push:
    branches: [main]
    tags: ["v*"]
  pull_request:
  schedule:
    - cron: "17 3 * * 1"
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

defaults:
  run:
    shell: bash

jobs:
  check:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    container:
      # The tests take their peers from Debian. They need io_uring, mounts and namespaces.
      image: rust:1.100.1-bookworm
      options: --privileged --init --shm-size 1g
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      # The checkout belongs to the runner's user, and the container runs as root.
      - run: git config --global --add safe.directory "$PWD"
      - run: .ci/run

  long:
    if: github.ref_type == 'tag' || github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    strategy:
      fail-fast: false
      matrix:
        command:
          - .ci/full
          - .ci/long seeds
          - .ci/install && .ci/long real
          - .ci/install && .ci/long backlog
          - .ci/install && .ci/long upgrade
          - .ci/long fuzz 120
          # The scenes with a kubelet need cgroup v1, which the runners do not have.
          - .ci/long kubernetes api-server
          - cargo install --locked cargo-deny@^0.19 && .ci/long dependencies
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    container:
      image: rust:1.100.1-bookworm
      options: --privileged --init --shm-size 1g
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
          # An upgrade begins with the release before.
          fetch-depth: 0
      - run: git config --global --add safe.directory "$PWD"
      - if: contains(matrix.command, 'kubernetes')
        uses: mamba-org/setup-micromamba@v3
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - run: ${{ matrix.command }}

  build:
    if: github.ref_type == 'tag'
    strategy:
      matrix:
        include:
          - {arch: amd64, runner: ubuntu-24.04}
          - {arch: arm64, runner: ubuntu-24.04-arm}
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 60
    container:
      # The released image gets the libraries of this Debian. Buildah needs mounts.
      image: rust:1.100.1-bookworm
      options: --privileged
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: git config --global --add safe.directory "$PWD"
      - name: Compare the tag with Cargo.toml
        run: grep -Fx "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - name: Update the packages that the image copies
        run: apt-get update && apt-get install -y libc6 libgcc-s1 ca-certificates
      - run: cargo test --locked
      # dist/build fetches an old glibc with it.
      - uses: mamba-org/setup-micromamba@v3
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - run: dist/release target/dist
      - name: Run the released binary
        run: target/lto/highlander demo
      - uses: actions/upload-artifact@v7
        with:
          name: ${{ matrix.arch }}
          path: target/dist
          if-no-files-found: error

  publish:
    needs: [check, long, build]
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v8
      - name: Join both architectures, with one chart and one list of checksums
        run: |
          mkdir release
          for arch in arm64 amd64; do
            (cd "$arch" && sha256sum --check SHA256SUMS && cp highlander* ../release)
          done
          cd release
          sha256sum highlander* >SHA256SUMS
      - run: gh release create "$GITHUB_REF_NAME" --verify-tag --generate-notes release/*
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
