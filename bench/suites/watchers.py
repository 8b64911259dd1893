"""Measures watchers: the latency and memory of many on one key, and what resuming ones cost writes."""

import contextlib
import resource
import select
import socket
import statistics
import time
from concurrent.futures import ThreadPoolExecutor

import checks
import clusters
import loads
import script
from tables import median, ratio, table

WAIT_SECONDS_MAX = 60
WRITERS = 64
VALUE = "x" * 100
# Revisions of their own keys that resuming watchers have missed, besides those of a whole run of writes.
MISSED_REVISIONS = 100
WARMUP_SECONDS = 0.5
# Watches that are opened at once; well below a node's limit of requests.
OPENING_MAX = 500


def write(cluster, keys):
    """Returns the revision."""
    answer = clusters.ask(cluster.url(0, "/key"), dict.fromkeys(keys, VALUE))
    if answer is None:
        raise checks.Failed("a write failed")
    return answer["revision"]


def connect(stack, cluster, node):
    return stack.enter_context(socket.create_connection(("127.0.0.1", cluster.client_port + node)))


def request(watcher, query):
    watcher.sendall(f"GET /v1/watch?{query} HTTP/1.1\r\nHost: localhost\r\n\r\n".encode())


class Receiver:
    """Reads sockets with little work, because it shares the processors with the nodes."""

    def __init__(self, watchers):
        self.watchers = {watcher.fileno(): watcher for watcher in watchers}
        self.poll = select.epoll()
        for number in self.watchers:
            self.poll.register(number, select.EPOLLIN)

    def wait_for(self, marker):
        """Returns the seconds until all have received `marker`."""
        started, tails = time.monotonic(), dict.fromkeys(self.watchers, b"")
        while tails:
            if time.monotonic() - started > WAIT_SECONDS_MAX:
                raise checks.Failed(f"{len(tails)} watchers got no {marker}; a node needs 3 open files for each")
            for number, _ in self.poll.poll(1):
                received = self.watchers[number].recv(1 << 16)
                if not received:
                    raise checks.Failed("a node closed a watch")
                if number in tails and marker not in (text := tails.pop(number) + received):
                    tails[number] = text[-len(marker):]
        return time.monotonic() - started


def fan_out(cluster, args):
    def resident_mb():
        return sum(resident for resident, _ in cluster.memory_mib()) * 2**20 / 1e6

    write(cluster, ["hot"])
    before, watchers, delays = resident_mb(), [], []
    with contextlib.ExitStack() as stack:
        while missing := args.watchers - len(watchers):
            opening = [connect(stack, cluster, number % cluster.size) for number in range(min(missing, OPENING_MAX))]
            for watcher in opening:
                request(watcher, "key=hot")
            Receiver(opening).wait_for(b"event: progress")
            watchers += opening
        receiver = Receiver(watchers)
        for _ in range(4 * args.rounds):
            time.sleep(0.2)
            delays.append(1000 * receiver.wait_for(b'"revision":%d,"created"' % write(cluster, ["hot"])))
        row = [f"{figure:,.0f}" for figure in (args.watchers, statistics.median(delays), max(delays), resident_mb() - before)]
    head = ["watchers of one key", "acknowledgement to last event, median ms", "max", "more memory on all nodes, MB"]
    return table(head, [row]), delays


def load(cluster, args):
    return loads.vaultdb(args.vaultdb, cluster.endpoint(cluster.wait_leader()), WRITERS, (args.seconds, WARMUP_SECONDS))


def load_beside_watchers(cluster, args, prefixes, since):
    """All resume on the leader when the measurement begins. They have caught up once they have the key "last"."""
    leader = cluster.wait_leader()
    with contextlib.ExitStack() as stack, ThreadPoolExecutor() as pool:
        watchers = [connect(stack, cluster, leader) for _ in prefixes]
        running = pool.submit(load, cluster, args)
        time.sleep(WARMUP_SECONDS)
        for number, (watcher, prefix) in enumerate(zip(watchers, prefixes)):
            request(watcher, f"prefix={prefix}&since={since + number % 10}")
        seconds = Receiver(watchers).wait_for(b'/last"')
        return running.result() | {"catch_up_s": seconds}


def resume(cluster, args, prefixes):
    """One round. Returns the reports with and without watchers; the latter is the mean of a run before and one after."""
    distinct = sorted(set(prefixes))
    since = write(cluster, ["hot"])
    for number in range(MISSED_REVISIONS):
        write(cluster, [f"{prefix}key" for prefix in distinct[number % min(len(distinct), 10)::10][:100]])
    before = load(cluster, args)
    for first in range(0, len(distinct), 100):
        write(cluster, [f"{prefix}last" for prefix in distinct[first:first + 100]])
    beside = load_beside_watchers(cluster, args, prefixes, since)
    return beside, {"pairs_per_s": (before["pairs_per_s"] + load(cluster, args)["pairs_per_s"]) / 2}


def main():
    arguments = script.Arguments(__doc__, fast=True)
    arguments.number("rounds", "rounds of everything", 6, 1, 100, fast=2)
    arguments.number("seconds", "duration of each run of writes", 3.0, 0.5, 60.0)
    arguments.number("nodes", "nodes of the cluster", 5, 1, 7)
    arguments.number("watchers", "watchers of one key, spread over the nodes", 10_000, 1, 60_000)
    arguments.number("resuming", "watchers that resume on the leader", 1_000, 1, 4_000)
    args = arguments.parse_all()
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    cases = {"one prefix": ["shared/"] * args.resuming, "a prefix each": [f"own/{n}/" for n in range(args.resuming)]}
    with clusters.VaultDb(args.vaultdb, args.nodes, args.data) as cluster:
        lines, delays = fan_out(cluster, args)
        cells, rows = {"fan-out": delays}, []
        for name, prefixes in cases.items():
            script.say(f"resuming, {name}")
            cells[name] = [resume(cluster, args, prefixes) for _ in range(args.rounds)]
            beside, alone = zip(*cells[name])
            rows.append([name, ratio(beside, alone), f"{median(beside, 'catch_up_s'):.1f}"])
    head = [f"{args.resuming:,} watchers resume", f"writes of {WRITERS} clients, with / without", "caught up after, s"]
    script.publish(args, [*lines, "", *table(head, rows)], cells)


if __name__ == "__main__":
    script.run(main)
