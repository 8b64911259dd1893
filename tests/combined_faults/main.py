"""Runs the plan of one seed on three nodes with small disks and little memory. docs/internals/testing.md says what it checks."""

import argparse
import contextlib
import itertools
import json
import pprint
import signal
import sys
import time
import traceback

from clusters import Failed

from client import Client
from faults import Faults
from nodes import DATA, MEMORY_MIB, PREVIOUS_RELEASE, THIS_BUILD, Cluster
from plan import Plan, Round, Shape, draw

BACKUP = "/shared/backup"


def load_source(cluster: Cluster, client: Client, shape: Shape, binary: str = THIS_BUILD) -> None:
    cluster.source.start(binary)
    cluster.wait_ready([cluster.source])
    client.targets = itertools.repeat(cluster.source)
    client.load(shape)
    client.targets = itertools.cycle(cluster.voters)


def restore(cluster: Cluster, binary: str) -> None:
    cluster.source.run(binary, "backup", "save", BACKUP, "--from", cluster.source.address)
    cluster.source.stop()
    first = cluster.voters[0]
    first.run(binary, "restore", BACKUP, *first.identity, DATA)
    cluster.form()


def upgrade(cluster: Cluster) -> None:
    for node in reversed(cluster.voters):
        node.stop(signal.SIGTERM)
        node.start()
        cluster.wait_ready([node])


def follow_and_promote(cluster: Cluster, client: Client) -> None:
    cluster.form()
    first = cluster.voters[0]
    client.send("POST", "/v1/follow", json.dumps({"from": [f"http://source.test:{cluster.source.etcd_port}"]}))
    cluster.wait_until("the first copy is complete", lambda: first.get("/v1/follow").get("phase") == "following")
    client.send("POST", "/v1/follow/promote", json.dumps({"writer_period": "0s"}))
    cluster.source.stop()


def create_past(cluster: Cluster, client: Client, plan: Plan) -> None:
    if plan.past == "new":
        cluster.form()
        client.load(plan.shape)
    elif plan.past == "upgraded":
        cluster.form(PREVIOUS_RELEASE)
        client.load(plan.shape)
        upgrade(cluster)
    elif plan.past == "promoted":
        load_source(cluster, client, plan.shape)
        follow_and_promote(cluster, client)
    else:
        # Each release restores its own backup, because this build may have a later cluster version.
        binary = THIS_BUILD if plan.past == "restored" else PREVIOUS_RELEASE
        load_source(cluster, client, plan.shape, binary)
        restore(cluster, binary)


def run_round(cluster: Cluster, client: Client, faults: Faults, planned: Round, steps: list[str]) -> None:
    with contextlib.ExitStack() as active:
        for fault in planned.faults:
            steps.append(fault.kind)
            active.enter_context(getattr(faults, fault.kind.replace(" ", "_"))(fault))
        for request in planned.requests:
            steps.append(request)
            getattr(client, request.replace(" ", "_"))()
        # No fault may stop a delete, even if it needs the nodes that were just restarted.
        steps.append("small delete")
        faults.wait_for_kills()
        client.delete_everything("probe/")
        steps.append("end of the faults")
    client.may_lack_space = False
    cluster.wait_ready(cluster.voters)
    client.expect_writes()
    # The next round may delete the evidence.
    client.expect_model(client.dice.choice(cluster.voters))


def run(cluster: Cluster, plan: Plan, seed: int, steps: list[str]) -> None:
    """Appends each step to `steps` when it begins."""
    client = Client(cluster, seed)
    faults = Faults(cluster, client)
    if plan.has("slow archive"):
        for node in cluster.voters:
            node.flags += ["--backup-to", "/shared/archive"]
    steps.append(plan.past)
    create_past(cluster, client, plan)
    if (budget := cluster.voters[0].get("/status")["memory"]) != {"budget_bytes": MEMORY_MIB << 20, "source": "cgroup"}:
        raise Failed(f"the memory budget is {budget}")
    for planned in plan.rounds:
        run_round(cluster, client, faults, planned, steps)
    steps.append("restart of all")
    for node in cluster.voters:
        node.stop()
    for node in cluster.voters:
        node.start()
    cluster.wait_ready(cluster.voters)
    client.expect_writes()
    for node in cluster.voters:
        client.expect_model(node)
    for node in cluster.voters:
        node.stop()


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    for name in ("--binary", "--previous", "--image"):
        parser.add_argument(name, required=True)
    parser.add_argument("seed", type=int)
    args = parser.parse_args()
    plan, steps, began = draw(args.seed), [], time.monotonic()

    # Leaves through the block that removes the containers.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    with contextlib.ExitStack() as stack:
        cluster = Cluster(stack, args.image, {THIS_BUILD: args.binary, PREVIOUS_RELEASE: args.previous}, plan.disk_mib)
        try:
            run(cluster, plan, args.seed, steps)
        except Exception as error:
            reason = error if isinstance(error, Failed) else traceback.format_exc()
            details = f"steps: {', '.join(steps)}\n{pprint.pformat(plan, width=140)}\n{cluster.log_tails()}"
            print(f"FAIL  seed {args.seed}: {reason}\n{details}", flush=True)
            return 1
    print(f"ok    seed {args.seed}: {time.monotonic() - began:.0f} s, {plan.past}, {plan.shape}", flush=True)
    return 0


if __name__ == "__main__":
    sys.exit(main())
