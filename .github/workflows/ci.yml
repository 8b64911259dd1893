# Tests every change, and runs the long tests every night. A tag such as v1.2.3 runs all of them, then publishes the packages, the image and the chart.
name: CI

on:
  push:
    branches: [main]
    tags: ["v*"]
  pull_request:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v5
        with:
          # The upgrade test builds the previous release.
          fetch-depth: 0
          persist-credentials: false
      - uses: ./.github/actions/setup
      - run: .ci/run
        env:
          # The runner's user cannot mount a file system, and its binary does not start in the image of Debian 12.
          EXPECTED_SKIPS: |
            nodes on small disks
            nodes that fill their disks
            an archive on a full disk
            a migration on a full disk
            compose

  minimum-rust:
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: ./.github/actions/setup
      - name: Check with the oldest Rust that Cargo.toml allows
        run: |
          version="$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)"
          rustup toolchain install "$version" --profile minimal --no-self-update
          make install-deps
          cargo "+$version" check --locked --all-targets

  # A binary built on the runner needs a newer C library than Debian 12 has, so `test` skips the container tests. They run here.
  packages:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    env:
      VAULTDB_BINARY: target/vaultdb
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: ./.github/actions/setup
      - name: Build the binary on Debian 12
        run: |
          docker build --build-arg PROFILE=pgo --tag vaultdb:local .
          mkdir -p target
          docker cp "$(docker create vaultdb:local):/usr/local/bin/vaultdb" "$VAULTDB_BINARY"
      - name: Check that the tag names this version
        if: github.ref_type == 'tag'
        run: diff <("$VAULTDB_BINARY" --version) <(echo "vaultdb ${GITHUB_REF_NAME#v}")
      - run: make dist dist-test compose-test
      - uses: actions/upload-artifact@v6
        with:
          name: packages
          path: dist/
          if-no-files-found: error
          retention-days: 7

  release-check:
    if: github.ref_type == 'tag' || github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    needs: packages
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0
          persist-credentials: false
      - uses: ./.github/actions/setup
      - uses: actions/download-artifact@v7
        with:
          name: packages
          path: dist
      - name: Unpack the binary that would be published
        run: tar -xzf dist/vaultdb-*-x86_64.tar.gz --strip-components=1 -C "$RUNNER_TEMP"
      - run: make release-check
        env:
          VAULTDB_BINARY: ${{ runner.temp }}/vaultdb
          # These need root, and the pods also cgroups of version 1.
          EXPECTED_SKIPS: |
            nodes on small disks
            nodes that fill their disks
            an archive on a full disk
            a migration on a full disk
            combined-faults
            pods

  release:
    if: github.ref_type == 'tag'
    needs: [test, minimum-rust, packages, release-check]
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v7
        with:
          name: packages
          path: dist
      - name: Attach the packages to the release
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
        # The release exists already if it was created on the web site together with its tag.
        run: |
          if gh release view "$GITHUB_REF_NAME" >/dev/null 2>&1; then
            gh release upload "$GITHUB_REF_NAME" dist/* --clobber
          else
            gh release create "$GITHUB_REF_NAME" dist/* --verify-tag --generate-notes
          fi

  # The image for amd64 comes from `packages`.
  image-arm64:
    if: github.ref_type == 'tag' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-24.04-arm
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: docker build --tag vaultdb:arm64 .
      - name: Write and read a key
        run: |
          docker run --detach --name node vaultdb:arm64 -id node0 -haddr localhost:11000 -raddr localhost:12000
          docker exec node vaultdb put color blue --timeout 1m
          test "$(docker exec node vaultdb get color)" = blue
      - run: docker save vaultdb:arm64 | gzip --fast >image-arm64.tar.gz
      - uses: actions/upload-artifact@v6
        with:
          name: image-arm64
          path: image-arm64.tar.gz
          if-no-files-found: error
          retention-days: 7

  publish:
    if: github.ref_type == 'tag'
    needs: [test, minimum-rust, packages, release-check, image-arm64]
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    permissions:
      contents: read
      packages: write
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: actions/download-artifact@v7
        with:
          pattern: "{packages,image-arm64}"
          merge-multiple: true
          path: dist
      - name: Publish the image and the chart
        env:
          TOKEN: ${{ github.token }}
        run: |
          version="${GITHUB_REF_NAME#v}"
          docker load --input "dist/vaultdb-$version-linux-x86_64-image.tar.gz"
          docker load --input dist/image-arm64.tar.gz
          docker tag "vaultdb:$version" "vaultdb:$version-amd64"
          docker tag vaultdb:arm64 "vaultdb:$version-arm64"
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$TOKEN"
          helm registry login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$TOKEN"
          scripts/publish.sh "ghcr.io/$GITHUB_REPOSITORY" "$version"
