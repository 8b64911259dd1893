name: Name a Debian mirror
description: Lets an Ubuntu runner download packages of Debian.

runs:
  using: composite
  steps:
    # The keys come from Debian's image, because Ubuntu's copy of them is older than Debian 13.
    - name: Name the mirror from which scripts/debian-programs.sh gets etcd and the Go tests
      shell: bash
      run: |
        docker run --rm debian:bookworm-slim cat /usr/share/keyrings/debian-archive-keyring.gpg >"$RUNNER_TEMP/debian.gpg"
        echo "DEBIAN_KEYRING=$RUNNER_TEMP/debian.gpg" >>"$GITHUB_ENV"
        echo "DEBIAN_MIRROR=https://deb.debian.org/debian" >>"$GITHUB_ENV"
