name: long suite
on:
  schedule:
    - cron: "17 2 * * 0"
  workflow_dispatch:
    inputs:
      seed:
        description: The seed to replay. Leave it empty to draw a new one.
  # The release workflow runs the suite on the tagged commit.
  workflow_call:
permissions:
  contents: read
jobs:
  list:
    runs-on: ubuntu-24.04
    outputs:
      steps: ${{ steps.list.outputs.steps }}
      seed: ${{ steps.draw.outputs.seed }}
    steps:
      - uses: actions/checkout@v7
      - id: list
        run: echo "steps=$(tools/scripts/long-suite --list | jq -cRn '[inputs]')" >>"$GITHUB_OUTPUT"
      - id: draw
        run: echo "seed=$SRANDOM" >>"$GITHUB_OUTPUT"
  long-suite:
    needs: list
    strategy:
      fail-fast: false
      matrix:
        step: ${{ fromJSON(needs.list.outputs.steps) }}
    runs-on: ubuntu-24.04
    # The limit of a hosted runner. Together the steps take longer, so each has its own job.
    timeout-minutes: 360
    container:
      image: rust:1.100-bookworm
      # Block mode and calibration mount file systems on loop devices, over FUSE.
      options: --privileged --init --volume /dev:/dev
    steps:
      - uses: actions/checkout@v7
        with:
          # Some checks build earlier releases.
          fetch-depth: 0
      - uses: mamba-org/setup-micromamba@v3
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      # Some steps clone the checkout, which git checks under the path of its .git directory.
      - run: git config --global --add safe.directory '*'
      # Ubuntu 24.04 restricts them, and the tests that need them would be skipped. A privileged container can change the host's setting.
      - name: Allow user namespaces
        run: echo 0 >/proc/sys/kernel/apparmor_restrict_unprivileged_userns
      - uses: actions/setup-node@v7
        with:
          node-version: 26
      - run: .ci/run setup
      - name: Install the packages that only the long suite needs
        env:
          DEBIAN_FRONTEND: noninteractive
        run: >
          apt-get update && apt-get install --yes --no-install-recommends
          qemu-user gcc-aarch64-linux-gnu libc6-dev-arm64-cross
          wine wine64 gcc-mingw-w64-x86-64-win32
          musl-tools busybox-static zsh python3-wheel python3-venv
          postgresql redis-server etcd-server etcd-client sqlite3 curl
          libclang-dev clang cmake libtdb1
      - run: tools/scripts/long-suite --seed "$SUITE_SEED" ${{ matrix.step }}
        env:
          SUITE_SEED: ${{ inputs.seed || needs.list.outputs.seed }}
      - name: Keep the fault test's timeline
        if: always()
        uses: actions/upload-artifact@v7
        with:
          name: fault-test-${{ matrix.step }}
          path: target/chaos-*.html
          if-no-files-found: ignore
