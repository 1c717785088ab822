name: gate
on:
  push:
    branches: [main]
  pull_request:
  workflow_call:
permissions:
  contents: read
concurrency:
  group: gate-${{ github.ref }}
  cancel-in-progress: true
jobs:
  # The gate reports lints last, so they also have a job of their own.
  lints:
    runs-on: ubuntu-24.04
    timeout-minutes: 75
    container:
      image: rust:1.100-bookworm
    steps:
      - uses: actions/checkout@v7
      - uses: mamba-org/setup-micromamba@v3
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: Swatinem/rust-cache@v2
        with:
          key: lints
          workspaces: |
            .
            tools/node
      - uses: actions/setup-node@v7
        with:
          node-version: 26
      - run: .ci/run lints
  gate:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    container:
      image: rust:1.100-bookworm
      # Block mode and calibration mount file systems on loop devices, over FUSE.
      options: --privileged --init --volume /dev:/dev
    steps:
      - uses: actions/checkout@v7
        with:
          # The public face is compared with that of the last tag.
          fetch-depth: 0
      - uses: mamba-org/setup-micromamba@v3
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      # Ubuntu 24.04 restricts them, and the tests that need them would be skipped. A privileged container can change the host's setting.
      - name: Allow user namespaces
        run: echo 0 >/proc/sys/kernel/apparmor_restrict_unprivileged_userns
      - uses: Swatinem/rust-cache@v2
        with:
          key: gate
          workspaces: |
            .
            tools/node
      - uses: actions/setup-node@v7
        with:
          node-version: 26
      - run: .ci/run
      # A dry run of publishing.
      - run: tools/scripts/check-crates
        if: github.ref_type != 'tag' # a release does this itself
  # Containers on Apple silicon are aarch64, and cannot trace an emulated program. This does not hold up a release.
  aarch64:
    if: github.ref_type != 'tag'
    runs-on: ubuntu-24.04-arm
    timeout-minutes: 120
    container:
      image: rust:1.100-bookworm
      # The packages are tried in a root directory of their own, with FUSE.
      options: --privileged --init --volume /dev:/dev
    steps:
      - uses: actions/checkout@v7
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - name: Allow user namespaces
        run: echo 0 >/proc/sys/kernel/apparmor_restrict_unprivileged_userns
      - run: apt-get update && apt-get install --yes --no-install-recommends musl-tools busybox-static zsh python3-wheel python3-venv
      # This also runs both recorders, and the installed wheel.
      - run: tools/scripts/build-packages
      - uses: actions/upload-artifact@v7
        with:
          name: packages-aarch64
          path: |
            target/dist/*.deb
            target/dist/*.tar.gz
            target/dist/*.whl
            target/dist/SHA256SUMS
  # These systems are for development, so they do not hold up a release.
  portable:
    if: github.ref_type != 'tag'
    strategy:
      fail-fast: false
      matrix:
        system: [windows-2025, macos-15]
    runs-on: ${{ matrix.system }}
    timeout-minutes: 120
    defaults:
      run:
        shell: bash
    env:
      RUSTUP_TOOLCHAIN: "1.100"
    steps:
      - uses: actions/checkout@v7
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
      # raft-rs brings a protoc that does not run on Apple silicon, and accepts only version 3.
      - if: runner.os == 'macOS'
        uses: arduino/setup-protoc@v3
        with:
          version: "21.x"
          repo-token: ${{ github.token }}
      - uses: Swatinem/rust-cache@v2
      - run: >
          cargo test --locked --no-fail-fast -p seawall-format -p seawall -p seawall-openraft -p seawall-raft -p seawall-migrate
          -p seawall-releases -- --show-output | tee tests.log
      - if: ${{ !cancelled() }}
        run: tr -d '\r' <tests.log | .ci/count-tests
