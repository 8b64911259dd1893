"""Live configuration: prints its settings, and again whenever they change. Try `vaultdb put shop/color red`."""

import time

import vaultdb

PREFIX = b"shop/"


def read_settings(db: vaultdb.Client) -> dict[str, str]:
    return {item.key.removeprefix(PREFIX).decode(): item.value.decode() for item in db.items(PREFIX)}


db = vaultdb.Client()
settings = None
while True:
    try:
        # The watch begins before the read, so no change falls between them.
        with db.watch(PREFIX) as changes:
            while True:
                if (latest := read_settings(db)) != settings:
                    settings = latest
                    print("settings:", settings, flush=True)
                next(changes)
    except vaultdb.Error as error:
        print("keeping the last settings:", error, flush=True)
        time.sleep(1)
