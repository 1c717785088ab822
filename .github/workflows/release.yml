# The steps are those of tools/scripts/release. The only setting is the secret CARGO_REGISTRY_TOKEN.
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
  gate:
    uses: ./.github/workflows/gate.yml
  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    container:
      image: rust:1.95-bookworm
      # The packages are tried in a root directory of their own, with FUSE.
      options: --privileged --init --volume /dev:/dev
    steps:
      - uses: actions/checkout@v4
        with:
          # Cargo cannot fetch from a shallow clone.
          fetch-depth: 0
      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - run: git config --global --add safe.directory '*'
      - run: .ci/run setup
      - run: apt-get update && apt-get install --yes --no-install-recommends musl-tools busybox-static zsh python3-wheel python3-venv
      - run: tools/scripts/release
      - uses: actions/upload-artifact@v4
        with:
          name: release
          path: |
            target/publish/files
            target/publish/notes.md
  publish:
    needs: [gate, build]
    runs-on: ubuntu-24.04
    # The first release waits for the rate limit on new crates.
    timeout-minutes: 180
    container:
      image: rust:1.95-bookworm
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
      - run: git config --global --add safe.directory '*'
      - run: tools/scripts/release publish
        env:
          CARGO_REGISTRY_TOKEN: ${{ secrets.CARGO_REGISTRY_TOKEN }}
  attach:
    needs: publish
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v4
        with:
          name: release
      - run: gh release create "$TAG" --repo "$GITHUB_REPOSITORY" --verify-tag --title "$TAG" --notes-file notes.md files/*
        env:
          GH_TOKEN: ${{ github.token }}
