#!/bin/sh
# Wraps rustc for the crates of this workspace (.cargo/config.toml). In the development profile, it compiles test programs without
# optimization, which would take longer than it saves. A profile of cargo cannot tell them from the libraries that they link.
case " $* " in
# This one computes for much longer than it compiles.
*" --crate-name start_model "*) exec "$@" -C opt-level=2 ;;
*" opt-level=1 "*" --test "*) exec "$@" -C opt-level=0 ;;
*) exec "$@" ;;
esac
