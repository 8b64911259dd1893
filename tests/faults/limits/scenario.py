"""Sends the largest requests to three nodes with small ext4 disks and 256 MiB of memory, while several faults last.

The seed selects the cluster's origin (new, restored, upgraded or promoted) and the shape of its data. Nodes are killed, disks fill up, the
name server fails or the archive freezes. No node may exit by itself, and every error must be temporary. Each request must succeed within a
minute, unless it is refused because a disk is full. If /status shows that paused nodes leave no majority, the case frees space on their
disks. Writes of unknown outcome are repeated with their idempotency key, so that the ledger is exact.
"""

import contextlib
import itertools
import json
import os
import pprint

import programs
from checks import Failed

from limits.client import Client
from limits.cluster import MEMORY_MIB, Cluster
from limits.faults import Faults
from limits.plan import Plan, Round, Shape, draw
from supervisor import Supervisor


def load_source(cluster: Cluster, client: Client, shape: Shape) -> None:
    cluster.supervisor.start(cluster.source)
    cluster.wait_ready([cluster.source])
    client.targets = itertools.repeat(cluster.source)
    client.load(shape)
    client.targets = itertools.cycle(cluster.voters)


def restore(cluster: Cluster) -> None:
    source = cluster.source
    backup = cluster.shared.path / "backup"
    programs.succeeded(source.run("backup", "save", backup, "--from", source.address))
    cluster.supervisor.stop(source)
    first = cluster.voters[0]
    # Each release restores its own backup, because this build may have a later cluster version.
    first.binary = source.binary
    first.restore(backup)
    if first.site.mode == "etcd":
        # In this mode, the restore is a part of the first start.
        cluster.supervisor.start(first)
        cluster.wait_ready([first])
        cluster.supervisor.stop(first, is_clean=True)
    first.binary = first.site.binary
    cluster.form()


def upgrade(cluster: Cluster) -> None:
    for node in reversed(cluster.voters):
        cluster.supervisor.stop(node, is_clean=True)
        node.binary = node.site.binary
        cluster.supervisor.start(node)
        cluster.wait_ready([node])


def follow_and_promote(cluster: Cluster, client: Client) -> None:
    cluster.form()
    first = cluster.voters[0]
    source = cluster.source
    client.send("POST", "/v1/follow", json.dumps({"from": [f"http://{source.host}:{source.etcd_port}"]}))
    cluster.supervisor.wait("the first copy is complete", lambda: first.get("/v1/follow").get("phase") == "following")
    client.send("POST", "/v1/follow/promote", json.dumps({"writer_period": "0s"}))
    cluster.supervisor.stop(source)


def create_past(cluster: Cluster, client: Client, plan: Plan) -> None:
    previous_release = os.environ["TEST_PREVIOUS_RELEASE"]
    if plan.past == "new":
        cluster.form()
        client.load(plan.shape)
    elif plan.past == "upgraded":
        for node in cluster.voters:
            node.binary = previous_release
        cluster.form()
        client.load(plan.shape)
        upgrade(cluster)
    elif plan.past == "promoted":
        load_source(cluster, client, plan.shape)
        follow_and_promote(cluster, client)
    else:
        if plan.past == "restored by the previous release":
            cluster.source.binary = previous_release
        load_source(cluster, client, plan.shape)
        restore(cluster)


def run_round(cluster: Cluster, client: Client, faults: Faults, planned: Round) -> None:
    note = cluster.supervisor.note
    with contextlib.ExitStack() as active:
        for fault in planned.faults:
            note(f"FAULT {fault.kind}")
            active.enter_context(getattr(faults, fault.kind.replace(" ", "_"))(fault))
        for request in planned.requests:
            note(request)
            getattr(client, request.replace(" ", "_"))()
        # Only a paused majority may delay a delete, even if it needs the nodes that were just restarted.
        note("small delete")
        faults.wait_for_kills()
        client.delete_everything("probe/")
        note("the faults end")
    client.may_lack_space = False
    cluster.wait_ready(cluster.voters)
    client.expect_writes()
    # The next round may delete the evidence.
    client.expect_keys(client.dice.choice(cluster.voters))


def run(supervisor: Supervisor, seed: str) -> str:
    plan = draw(int(seed))
    supervisor.note(pprint.pformat(plan, width=140))
    cluster = Cluster(supervisor, plan.disk_mib)
    client = Client(cluster, int(seed))
    faults = Faults(cluster, client)
    if plan.has("slow archive"):
        for node in cluster.voters:
            node.settings["VAULTDB_BACKUP_TO"] = str(cluster.shared.path / "archive")
    create_past(cluster, client, plan)
    budget = cluster.voters[0].get("/status")["memory"]
    if budget != {"budget_bytes": MEMORY_MIB << 20, "source": "cgroup"}:
        raise Failed(f"the memory budget is {budget}")
    for planned in plan.rounds:
        run_round(cluster, client, faults, planned)

    for node in cluster.voters:
        supervisor.stop(node)
    for node in cluster.voters:
        supervisor.start(node)
    cluster.wait_ready(cluster.voters)
    client.expect_writes()
    for node in cluster.voters:
        client.expect_keys(node)
    # A stop also notices a node that has exited since the last request.
    for node in cluster.voters:
        supervisor.stop(node)
    return plan.past
