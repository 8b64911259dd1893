name: Set up the runner
description: Gives an Ubuntu runner the pinned Rust and Python, the caches, namespaces, tracing and a Debian mirror.

runs:
  using: composite
  steps:
    - uses: actions/cache@v5
      with:
        path: |
          ~/.cache/ccache
          ~/.cache/vaultdb/results
          ~/.cargo/registry
        key: ${{ github.job }}-${{ hashFiles('Cargo.lock', '**/Cargo.toml', 'rust-toolchain.toml', 'scripts/releases.txt') }}
        restore-keys: ${{ github.job }}-
    - name: Install the Rust of rust-toolchain.toml
      shell: bash
      run: rustup toolchain install --no-self-update
    # The old clients of tests/etcd are pinned for the Python of Debian 12.
    - uses: actions/setup-python@v6
      with:
        python-version: "3.11"
    - name: Make room for the builds and the programs of the tests
      shell: bash
      run: sudo rm -rf /usr/local/lib/android /usr/share/dotnet
    - name: Allow tests to create namespaces, and to stop threads of their nodes
      shell: bash
      run: sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0 kernel.yama.ptrace_scope=0
    - uses: ./.github/actions/debian-mirror
