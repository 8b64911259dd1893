# Tests every change. A tag such as v1.2.3 also creates a release with the packages.
name: CI

on:
  push:
    branches: [main]
    tags: ["v*"]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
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
      - uses: actions/cache@v5
        with:
          path: |
            ~/.cache/ccache
            ~/.cargo/registry
          key: test-${{ hashFiles('Cargo.lock') }}
          restore-keys: test-
      - name: Allow tests to create network namespaces
        run: sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
      # Ubuntu has no Debian mirror, from which the tests would get it.
      - name: Download the etcd to compare with
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          gh release download v3.5.16 --repo etcd-io/etcd --pattern '*-linux-amd64.tar.gz' --output - | tar -xz -C "$RUNNER_TEMP"
          echo "COMPARED_ETCD=$RUNNER_TEMP/etcd-v3.5.16-linux-amd64" >>"$GITHUB_ENV"
      - run: .ci/run
        env:
          # The runner's user cannot mount a file system, and its binary does not start in the image of Debian 12.
          EXPECTED_SKIPS: |
            nodes on small disks
            an archive on a full disk
            a migration on a full disk
            compose-test
            memory-test
            combined-test
            dist-test
            pods-test

  # A binary built on the runner needs a newer C library than Debian 12 has, so `test` skips the container tests. They run here.
  packages:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    env:
      VAULTDB_BINARY: target/vaultdb
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Build the binary on Debian 12
        run: |
          docker build --tag vaultdb:local .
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

  release:
    if: github.ref_type == 'tag'
    needs: [test, packages]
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
