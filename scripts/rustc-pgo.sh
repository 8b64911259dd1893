#!/bin/sh
# Wraps rustc for scripts/build-pgo.sh. It optimizes for PGO_PROFILE, or instruments the code if that is empty.
case " $* " in
*" --crate-name vaultdb"*) ;;
*) exec "$@" ;;
esac

# Counters that are mapped to a file cannot record values, such as the targets of calls. Both builds must agree on that.
set -- "$@" -C llvm-args=-disable-vp
if [ -n "$PGO_PROFILE" ]; then exec "$@" -C profile-use="$PGO_PROFILE"; fi

set -- "$@" -C profile-generate -C llvm-args=-runtime-counter-relocation
case " $* " in
# The counters are inserted before the link, so a quicker one gives the same profile.
*" --crate-type bin "*) exec "$@" -C lto=thin ;;
*) exec "$@" ;;
esac
