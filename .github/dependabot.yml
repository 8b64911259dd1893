# Proposes new releases of the crates and the actions. SECURITY.md says how dependencies are watched.
version: 2

updates:
  # The two smaller workspaces use crates of the main one, so their lock files change in the same pull request.
  - package-ecosystem: cargo
    directories: [/, /bench/etcd, /tests/fuzz]
    schedule:
      interval: weekly
    # Most parsers, such as h2 and quick-xml, are only in the lock files.
    allow:
      - dependency-type: all
    groups:
      compatible:
        update-types: [minor, patch]
    ignore:
      # Consensus depends on details of this release, so a person reads the changelog before each update.
      - dependency-name: openraft*
    commit-message:
      prefix: build

  - package-ecosystem: github-actions
    directories: [/, /.github/actions/*]
    schedule:
      interval: weekly
    groups:
      actions:
        patterns: ["*"]
    commit-message:
      prefix: ci
