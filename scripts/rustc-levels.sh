#!/bin/sh
# Wraps rustc for the crates of this workspace (.cargo/config.toml). It sets the optimization level of single targets, because a
# profile of Cargo can only set that of a whole package.

# The compiler spends less time in page faults if its allocator uses huge pages.
if [ -d /sys/kernel/mm/transparent_hugepage ]; then export MALLOC_CONF="${MALLOC_CONF-thp:always}"; fi

case " $* " in
# This test computes for much longer than it compiles.
*" --crate-name start_model "*) exec "$@" -C opt-level=2 ;;
# In the development profile, optimizing a test program would take longer than it saves.
*" opt-level=1 "*" --test "*) exec "$@" -C opt-level=0 ;;
# Level 1 inlines as much as level 2. Inlining only small functions saves a quarter of the time.
*" opt-level=1 "*) exec "$@" -C llvm-args=-inline-threshold=25 -C llvm-args=-inlinehint-threshold=50 ;;
# This library has the commands and the start of a node. The program keeps level 3, which applies to the whole link.
*" --crate-name vaultdb "*" --crate-type lib "*" opt-level=3 "*) exec "$@" -C opt-level=s ;;
*) exec "$@" ;;
esac
