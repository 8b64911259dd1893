# Tests every change, and runs the long tests every night. A tag such as v1.2.3 runs all of them, then publishes the packages, the images and the chart.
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

env:
  # An image with an attestation is a manifest list, which `docker manifest create` cannot put into another list.
  BUILDX_NO_DEFAULT_ATTESTATIONS: "1"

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

  # A new advisory is no fault of a change, so pushes and pull requests do not run this. deny.toml has the exceptions.
  advisories:
    if: github.ref_type == 'tag' || github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: rustup toolchain install --no-self-update
      - run: scripts/check-advisories.sh

  # Nothing is published for macOS, so a release does not wait for this job.
  macos:
    runs-on: macos-15
    timeout-minutes: 75
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: rustup toolchain install --no-self-update
      - run: scripts/walk-readme.sh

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

  # A job stays below GitHub's limit of six hours even if all its steps run into their timeouts.
  release-check:
    if: github.ref_type == 'tag' || github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    needs: packages
    strategy:
      fail-fast: false
      matrix:
        steps:
          - release workflow publish ignored
          - new-seeds simulator
          - planted-bugs rustdoc fuzz-build fuzz demo demo-containers
          - compose packages
          - pods api-fuzz conformance etcd-clients takeovers
          - kubernetes kubernetes-suite etcd-suite
          - runbooks mixed-faults mixed-etcd-mode limits
          - damage damage-etcd-mode etcd-heavy
          - cost memory
    runs-on: ubuntu-24.04
    timeout-minutes: 330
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
          STEPS: programs build previous-release ${{ matrix.steps }}
          NIGHTLY: ${{ github.event_name == 'schedule' && 'true' || '' }}
          VAULTDB_BINARY: ${{ runner.temp }}/vaultdb
          # These need root, and the pods also cgroups of version 1.
          EXPECTED_SKIPS: |
            nodes on small disks
            nodes that fill their disks
            an archive on a full disk
            a migration on a full disk
            system calls of real processes
            limits
            pods

  release:
    if: github.ref_type == 'tag'
    needs: [test, minimum-rust, advisories, packages, release-check, images-arm64]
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

  # The images for amd64 come from `packages`.
  images-arm64:
    if: github.ref_type == 'tag' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-24.04-arm
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: ./.github/actions/debian-mirror
      - run: docker build --tag vaultdb:arm64 .
      - name: Build the image for etcd mode, and save both
        run: |
          container="$(docker create vaultdb:arm64)"
          docker cp "$container:/usr/local/bin/vaultdb" "$RUNNER_TEMP"
          docker cp "$container:/etc/ssl/certs/ca-certificates.crt" "$RUNNER_TEMP"
          name="dist/vaultdb-$("$RUNNER_TEMP/vaultdb" --version | cut -d ' ' -f 2)-linux-aarch64"
          mkdir dist
          scripts/etcd-image.sh "$RUNNER_TEMP/vaultdb" vaultdb/etcd:arm64 "$name-etcd.tar" "$RUNNER_TEMP/ca-certificates.crt"
          docker save --output "$name-image.tar" vaultdb:arm64
          gzip --fast dist/*.tar
      - name: Write and read a key in each image
        run: |
          docker load --input dist/*-etcd.tar.gz
          deploy/tests/images.sh vaultdb:arm64 vaultdb/etcd:arm64
      - uses: actions/upload-artifact@v6
        with:
          name: images-arm64
          path: dist/
          if-no-files-found: error
          retention-days: 7

  publish:
    if: github.ref_type == 'tag'
    needs: [test, minimum-rust, advisories, packages, release-check, images-arm64]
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
          pattern: "{packages,images-arm64}"
          merge-multiple: true
          path: dist
      - name: Publish the images and the chart
        env:
          TOKEN: ${{ github.token }}
        run: |
          docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$TOKEN"
          helm registry login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"$TOKEN"
          scripts/publish.sh "ghcr.io/$GITHUB_REPOSITORY" "${GITHUB_REF_NAME#v}" dist
