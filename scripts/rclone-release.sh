#!/usr/bin/env bash
# Prints the directory of rclone, the second S3 server of the tests: RCLONE_PROGRAMS, or a cache. See conda-programs.sh.
exec "$(dirname "$0")/conda-programs.sh" rclone rclone rclone=1.73.3
