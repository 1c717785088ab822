# The steps are those of tools/scripts/release. docs/design/releases.md lists the settings that they need.
name: release
on:
  push:
    tags: ["v[0-9]*"]
permissions:
  contents: read
env:
  TAG: ${{ github.ref_name }}
  REPOSITORY_URL: ${{ github.server_url }}/${{ github.repository }}
jobs:
  # A missing setting or a wrong tag is reported now, and not after hours of checks.
  settings:
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    steps:
      - uses: actions/checkout@v7
      - run: tools/scripts/release settings tag
        env:
          CARGO_REGISTRY_TOKEN: ${{ secrets.CARGO_REGISTRY_TOKEN }}
          PYPI_TOKEN: ${{ secrets.PYPI_TOKEN }}
          DEBEMAIL: ${{ vars.DEBEMAIL }}
  advisories:
    uses: ./.github/workflows/advisories.yml
  gate:
    needs: settings
    uses: ./.github/workflows/gate.yml
  # Each of its steps is a job, so the limit of six hours applies to each step and not to the suite.
  long-suite:
    needs: [settings, advisories]
    uses: ./.github/workflows/long-suite.yml
  build:
    needs: settings
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    container:
      image: rust:1.100-bookworm
      # The packages are tried in a root directory of their own, with FUSE.
      options: --privileged --init --volume /dev:/dev
    steps:
      - uses: actions/checkout@v7
        with:
          # Cargo cannot fetch from a shallow clone.
          fetch-depth: 0
      - uses: mamba-org/setup-micromamba@v3
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - run: git config --global --add safe.directory '*'
      # Ubuntu 24.04 restricts them. A privileged container can change the host's setting.
      - name: Allow user namespaces
        run: echo 0 >/proc/sys/kernel/apparmor_restrict_unprivileged_userns
      - uses: actions/setup-node@v7
        with:
          node-version: 26
      - run: .ci/run setup
      - run: apt-get update && apt-get install --yes --no-install-recommends musl-tools busybox-static zsh python3-wheel python3-venv
      - run: tools/scripts/release
        env:
          DEBFULLNAME: ${{ vars.DEBFULLNAME }}
          DEBEMAIL: ${{ vars.DEBEMAIL }}
      - uses: actions/upload-artifact@v7
        with:
          name: release
          path: |
            target/publish/files
            target/publish/notes.md
  publish:
    needs: [advisories, gate, long-suite, build]
    runs-on: ubuntu-24.04
    # The first release waits for the rate limit on new crates.
    timeout-minutes: 180
    container:
      image: rust:1.100-bookworm
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0
      - run: git config --global --add safe.directory '*'
      - run: tools/scripts/release publish
        env:
          CARGO_REGISTRY_TOKEN: ${{ secrets.CARGO_REGISTRY_TOKEN }}
  pypi:
    needs: publish
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v7
      - uses: actions/download-artifact@v8
        with:
          name: release
          path: target/publish
      - run: pipx install twine==7.0.0
      - run: tools/scripts/release pypi
        env:
          PYPI_TOKEN: ${{ secrets.PYPI_TOKEN }}
  attach:
    needs: publish
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v8
        with:
          name: release
      - run: gh release create "$TAG" --repo "$GITHUB_REPOSITORY" --verify-tag --title "$TAG" --notes-file notes.md files/*
        env:
          GH_TOKEN: ${{ github.token }}
