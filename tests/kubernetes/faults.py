"""Kills, pauses or cuts off the nodes of a store while a test works and two watchers check what they see."""

import contextlib
import signal
import time
from concurrent.futures import ThreadPoolExecutor

import programs
from certified import NODES

import objects
from witness import Witness

# Both stores end the watches of a node after 3 s without a leader. A pause or a cut must last longer to have that effect.
OUTAGE_SECONDS_MIN = 4
WRITES_PER_FAULT = 3


@contextlib.contextmanager
def killed(store, node):
    store.kill(node)
    try:
        yield
    finally:
        store.restart(node)


@contextlib.contextmanager
def outage(end):
    earliest_end = time.monotonic() + OUTAGE_SECONDS_MIN
    try:
        yield
        time.sleep(max(0, earliest_end - time.monotonic()))
    finally:
        end()


def paused(store, node):
    store.nodes[node].send_signal(signal.SIGSTOP)
    return outage(lambda: store.nodes[node].send_signal(signal.SIGCONT))


def cut_off(store, node):
    store.hosts.cut_off(node)
    return outage(store.hosts.reconnect_all)


def wait_leader(store, among=range(NODES)):
    programs.wait_until(f"the nodes {list(among)} have a leader", lambda: store.leader(among) is not None)


def strike_each_node(store, fault, witnesses):
    """The leader first. Nothing tells which node serves a watch, so each one gets its turn."""
    first = store.wait_leader()
    for node in ((first + step) % NODES for step in range(NODES)):
        with fault(store, node):
            wait_leader(store, [other for other in range(NODES) if other != node])
            witnesses[0].wait_acknowledged(1)
        wait_leader(store)
        for witness in witnesses:
            witness.wait_acknowledged(WRITES_PER_FAULT)
            witness.wait_seen(witness.acknowledged)


@contextlib.contextmanager
def meanwhile(plane, fault):
    name = fault.__name__.replace("_", "-")
    # Events are the one resource without a cache: their watcher has a watch of the store to itself.
    direct = Witness(plane.api, f"{objects.DEFAULT}/events", objects.event(name), cached=False)
    cached = Witness(plane.api, f"{objects.DEFAULT}/configmaps", objects.named(name), cached=True)
    with direct, cached, ThreadPoolExecutor() as threads:
        strikes = threads.submit(strike_each_node, plane.store, fault, [direct, cached])
        try:
            yield
        finally:
            strikes.result()
