#!/usr/bin/env bash
# Prints the directory of SeaweedFS, the S3 server of the tests: SEAWEEDFS_PROGRAMS, or a cache. See conda-programs.sh.
exec "$(dirname "$0")/conda-programs.sh" seaweedfs weed seaweedfs=4.18
