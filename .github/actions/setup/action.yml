name: Set up the runner
description: Gives an Ubuntu runner the pinned Rust, the caches, namespaces and a Debian mirror.

runs:
  using: composite
  steps:
    - uses: actions/cache@v5
      with:
        path: |
          ~/.cache/ccache
          ~/.cargo/registry
        key: ${{ github.job }}-${{ hashFiles('Cargo.lock') }}
        restore-keys: ${{ github.job }}-
    - name: Install the Rust of rust-toolchain.toml
      shell: bash
      run: rustup toolchain install --no-self-update
    - name: Make room for the builds and the programs of the tests
      shell: bash
      run: sudo rm -rf /usr/local/lib/android /usr/share/dotnet
    - name: Allow tests to create network namespaces
      shell: bash
      run: sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
    # The keys come from Debian's image, because Ubuntu's copy of them is older than Debian 13.
    - name: Name the mirror from which scripts/debian-programs.sh gets etcd and the Go tests
      shell: bash
      run: |
        docker run --rm debian:bookworm-slim cat /usr/share/keyrings/debian-archive-keyring.gpg >"$RUNNER_TEMP/debian.gpg"
        echo "DEBIAN_KEYRING=$RUNNER_TEMP/debian.gpg" >>"$GITHUB_ENV"
        echo "DEBIAN_MIRROR=https://deb.debian.org/debian" >>"$GITHUB_ENV"
