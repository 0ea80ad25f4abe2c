# Builds the files of a release. For a tag, it attaches them to a draft release, which a maintainer reviews and publishes.
# It pushes nothing to a registry, and runs no test suite, so first follow "Releasing" in CONTRIBUTING.md.
name: Release

on:
  push:
    tags: ["v[0-9]*"]
  workflow_dispatch:

permissions:
  contents: read

jobs:
  # The runners are native, because the scripts run the binary for its manual pages and completions.
  archive:
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 120
    container: rust:1.100-bookworm
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: ./.github/actions/toolchains
      - run: apt-get update -qq && apt-get install -y -qq jq
      - run: scripts/release
      - run: scripts/debian
      - name: Follow the tutorial with the archive's binary
        run: KVSTORE=target/dist/kvstore scripts/check-manual README.md docs/tutorial.md
      - uses: actions/upload-artifact@v4
        with:
          name: archive-${{ matrix.runner }}
          path: |
            target/dist/*.tar.gz
            target/dist/*.deb
          if-no-files-found: error

  image:
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - name: Build and save the image
        shell: bash
        run: |
          version=$(scripts/version)
          docker build --tag "kvstore:$version" .
          docker run --rm "kvstore:$version" --version
          docker save "kvstore:$version" | gzip >"kvstore-$version-$(uname -m)-image.tar.gz"
      - uses: actions/upload-artifact@v4
        with:
          name: image-${{ matrix.runner }}
          path: "*-image.tar.gz"
          if-no-files-found: error

  clients:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    container: rust:1.100-bookworm
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: ./.github/actions/toolchains
      - run: scripts/client-packages packages
      - uses: actions/upload-artifact@v4
        with:
          name: clients
          path: packages/
          if-no-files-found: error

  collect:
    needs: [archive, image, clients]
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v4
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v4
        with:
          path: release
          merge-multiple: true
      - name: Compute the checksums
        working-directory: release
        run: |
          sha256sum -- * >../SHA256SUMS
          mv ../SHA256SUMS .
      - uses: actions/upload-artifact@v4
        with:
          name: checksums
          path: release/SHA256SUMS
      - name: Create a draft release
        if: github.ref_type == 'tag'
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          version=$(scripts/version)
          [ "$GITHUB_REF_NAME" = "v$version" ] || { echo "error: the tag is $GITHUB_REF_NAME, but Cargo.toml has $version" >&2; exit 1; }
          gh release create "$GITHUB_REF_NAME" --draft --verify-tag --title "kvstore $version" --notes "See CHANGELOG.md." release/*
