"""Discovery with an election: each instance registers its address, and one of them leads. Try `python3 discovery.py 10.0.0.7:80`."""

import sys
import time

import vaultdb


def lead(db: vaultdb.Client, lock: vaultdb.HeldLock, registration: vaultdb.Lease) -> None:
    known = None
    while not lock.lost.wait(0.5) and not registration.lost.is_set():
        if (members := [item.value.decode() for item in db.items("services/web/")]) != known:
            known = members
            print(f"leading with fence {lock.fence}:", *members, flush=True)


db, address = vaultdb.Client(), sys.argv[1]
while True:
    try:
        # The key disappears when this block ends, or soon after the process dies.
        with db.lease(ttl=10) as registration:
            db.put(f"services/web/{address}", address, lease=registration)
            while not registration.lost.is_set():
                try:
                    with db.lock("leaders/web", ttl=10, wait=10, holder=address) as lock:
                        lead(db, lock, registration)
                except vaultdb.NotApplied as error:
                    if error.code != "locked":
                        raise
                    print("following", db.lock_holder("leaders/web"), flush=True)
    except vaultdb.Error as error:
        print("registering again:", error, flush=True)
        time.sleep(1)
