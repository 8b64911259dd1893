"""Injects one fault after another into five nodes under load, waits until each is repaired, and checks every acknowledged write
at the end. Then all nodes lose their disks, and are restored from the continuous backup. Started by scripts/demo.sh; docs/start/demo.md explains the output.

Exit code 0: no acknowledged write was lost, every fault was repaired, and the restore lacks only the newest writes.
1: otherwise. 2: usage.
"""

import argparse
import itertools
import os
import random
import signal
import sys
import tempfile
import time

import api
import checks
import clusters
import history
import last_act
import load
import machine
import status_lines
import steps
import verdict
from containers import Containers
from event_filter import EventFilter
from experiment import Experiment, Result
from processes import Processes
from terminal import Terminal
from watch import Watch

CLIENTS = 16
RATE = 200
RATE_MAX = 2000
# Time between two injections, unless a repair takes longer.
INTERVAL_SECONDS = 20
CYCLES = 2
# Time between a repair and the next injection: at least, and with --fast exactly.
PAUSE_SECONDS = 1.5
# The load starts this long before the first fault and ends this long after the last repair.
EDGE_SECONDS = 2.0
HEALTHY_SECONDS_MAX = 60
MINUTES_MAX = 24 * 60
LOG_FILE = "target/demo.log"
STEPS = [*steps.STEPS, last_act.NAME]


class Demo:
    def __init__(self, args, directory, log_file):
        self.args = args
        self.directory = directory
        self.token = f"{random.getrandbits(48):012x}"
        self.watch = self.load = self.experiment = None
        self.event_filter = EventFilter()
        # Unix time at which the cluster was complete.
        self.formed = 0.0
        self.results = []
        self.failures = []
        self.terminal = Terminal(lambda: status_lines.lines(self.watch, self.load, self.experiment), log_file)

    def plan(self):
        """(step, turn) in order. The turn counts earlier runs of the same step."""
        names = [name for name in self.args.steps if name != last_act.NAME]
        if self.args.minutes and names:
            count = max(1, round(self.args.minutes * 60 / INTERVAL_SECONDS))
        else:
            count = len(names) * (1 if self.args.fast else CYCLES)
        return list(itertools.islice(((name, turn) for turn in itertools.count() for name in names), count))

    def note(self, node, text):
        self.terminal.log("runner", f"node{node}: {text}")

    def on_event(self, event):
        if event.time >= self.formed and (line := self.event_filter.line(event)):
            self.terminal.log(f"node{event.node}", line)

    def run(self):
        runner = Containers if self.args.compose else Processes
        setup = f": five nodes as {runner.kind}, {self.args.rate} writes per second, seed {self.args.seed}"
        self.terminal.show([("VaultDB demo", "head"), (setup, "plain")])
        with runner(self.args.binary, self.directory, self.note) as cluster:
            self.formed = time.time()
            self.terminal.show(
                [("Dashboard: ", "plain"), (f"http://localhost:{cluster.ports[0]}", "head")],
                [(f"Log: {self.args.log}", "dim")], [],
            )
            self.check_replication(cluster.ports)
            with Watch(cluster.ports, self.on_event) as self.watch, \
                    load.Load(cluster.ports, CLIENTS, self.args.rate, self.token) as self.load:
                with self.terminal:
                    found = self.run_steps(cluster)
                    if found.passed and last_act.NAME in self.args.steps:
                        found.loss = self.run_last_act(cluster, [*found.requests, *found.probes])
                self.report(found)
                return found

    def report(self, found):
        for text in found.details():
            self.terminal.log("result", text)
        self.terminal.show([], *status_lines.tiles(self.watch.statuses()), *([part] for part in found.lines()))

    def check_replication(self, ports):
        """Writes a key to one node and reads it from each."""
        self.terminal.log("runner", f"five voters; HTTP on localhost, ports {', '.join(map(str, ports))}")
        written = api.call(ports[0], "POST", "/key", b'{"user1": "batman"}', seconds=clusters.START_SECONDS_MAX)
        if written is None or written[0] != 200:
            raise checks.Failed(f"the first write failed: {written}")
        for node, port in enumerate(ports):
            read = api.call(port, "GET", "/key/user1", seconds=clusters.START_SECONDS_MAX)
            if read is None or api.parsed(read[1]) != {"user1": "batman"}:
                raise checks.Failed(f"node{node} does not return what was written to node0: {read}")
        self.terminal.log("service", "a write to node0 can be read from all five nodes")

    def run_steps(self, cluster):
        experiment = self.experiment = Experiment(cluster, self.watch, self.load, self.terminal, self.token, self.args.seed)
        self.wait_healthy(cluster)
        plan = self.plan()
        self.terminal.log("load", f"{CLIENTS} clients, {self.args.rate} writes per second to all nodes; {len(plan)} faults")
        self.load.start()
        time.sleep(EDGE_SECONDS)
        self.inject_all(experiment, plan)
        time.sleep(EDGE_SECONDS)
        self.load.stop()
        self.terminal.log("load", "stopped; checking every acknowledged write on every node")
        self.clear_faults(cluster)
        requests = self.load.requests()
        slots = history.slots(requests, self.load.begin, self.load.end)
        contents, failures = verdict.check_nodes(cluster.ports, requests + experiment.probes, load.PREFIX, self.token)
        return verdict.Verdict(
            requests, experiment.probes, slots, contents, self.results, len(plan), self.failures + failures
        )

    def run_last_act(self, cluster, earlier):
        with load.Load(cluster.ports, CLIENTS, self.args.rate, self.token, last_act.PREFIX) as self.load:
            self.experiment.load = self.load
            return last_act.play(self.experiment, earlier)

    def inject_all(self, experiment, plan):
        begin = time.monotonic()
        for number, (name, turn) in enumerate(plan):
            if number:
                due = begin + number * INTERVAL_SECONDS - time.monotonic()
                time.sleep(PAUSE_SECONDS if self.args.fast else max(PAUSE_SECONDS, due))
            experiment.result = None
            try:
                steps.STEPS[name](experiment, turn)
            except checks.Failed as error:
                experiment.result = experiment.result or Result(f"step {name}", time.monotonic() - self.terminal.start)
                experiment.result.failure = str(error)
                self.terminal.log("failed", str(error))
            self.results.append(experiment.result)
            self.terminal.show(experiment.result.line())
            if experiment.result.failure:
                # With a further fault the cluster could legitimately lose its majority.
                return

    def wait_healthy(self, cluster):
        def healthy():
            if cluster.broken:
                raise checks.Failed(cluster.broken)
            return self.watch.problem() is None

        checks.wait_until("the five nodes are healthy", HEALTHY_SECONDS_MAX, healthy)

    def clear_faults(self, cluster):
        for port in cluster.ports:
            api.call(port, "DELETE", "/v1/faults")
        try:
            self.wait_healthy(cluster)
        except checks.Failed as error:
            self.failures.append(f"{error} at the end: {self.watch.problem()}")


def step_names(text):
    names = text.split(",")
    for name in names:
        if name not in STEPS:
            raise argparse.ArgumentTypeError(f'unknown step "{name}"; choose from {", ".join(STEPS)}')
    return names


def parse():
    parser = argparse.ArgumentParser(prog="demo", description=__doc__.split("Started")[0])
    parser.add_argument("--binary", required=True, help=argparse.SUPPRESS)
    parser.add_argument("--compose", action="store_true", help="run the nodes as containers (default if Docker works)")
    parser.add_argument("--processes", action="store_true", help="run the nodes as processes")
    parser.add_argument("--fast", action="store_true", help="every fault once, without pauses: two minutes instead of five")
    parser.add_argument("--minutes", type=float, metavar="N", help=f"duration, with a fault every {INTERVAL_SECONDS} s")
    parser.add_argument("--steps", type=step_names, default=STEPS, metavar="A,B", help=f"some of {','.join(STEPS)}")
    parser.add_argument("--rate", type=int, default=RATE, metavar="N", help=f"writes per second (default {RATE})")
    parser.add_argument("--seed", type=int, default=random.getrandbits(16), metavar="N", help="picks the nodes that fail (default: random)")
    parser.add_argument("--json", metavar="FILE", help="also write the results to this file")
    parser.add_argument("--log", default=LOG_FILE, metavar="FILE", help=f"file for events and details (default {LOG_FILE})")
    args = parser.parse_args()
    if args.compose and args.processes:
        parser.error("use either --compose or --processes")
    if args.minutes is not None and (args.fast or not 0 < args.minutes <= MINUTES_MAX):
        parser.error(f"--minutes must be above 0 and at most {MINUTES_MAX}, and excludes --fast")
    if not 1 <= args.rate <= RATE_MAX:
        parser.error(f"--rate must be 1 to {RATE_MAX}")
    return args


def main():
    args = parse()
    try:
        os.makedirs(os.path.dirname(os.path.abspath(args.log)), exist_ok=True)
        # Stays open until the exit: threads that watch the nodes may still log an event.
        log_file = open(args.log, "w", encoding="utf-8")
    except OSError as error:
        print(f"demo: cannot write the log {args.log}: {error.strerror}", file=sys.stderr)
        return 2
    with tempfile.TemporaryDirectory(prefix="vaultdb-demo.", ignore_cleanup_errors=True) as directory:
        described = machine.describe(directory)
        demo = Demo(args, directory, log_file)
        try:
            found = demo.run()
        except checks.Failed as error:
            print(f"demo: {error}", file=sys.stderr)
            return 1
    if args.json:
        kind = Containers.kind if args.compose else Processes.kind
        verdict.write_json(found, args.json, {"machine": described, "nodes_run_as": kind, "seed": args.seed})
    return 0 if found.passed else 1


def exit_on_signal(number, _):
    """Exits through the blocks that stop the nodes. Further signals do not interrupt that."""
    for each in SIGNALS:
        signal.signal(each, signal.SIG_IGN)
    sys.exit(128 + number)


SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)

if __name__ == "__main__":
    for each in SIGNALS:
        # nohup ignores SIGHUP: keep that.
        if signal.getsignal(each) != signal.SIG_IGN:
            signal.signal(each, exit_on_signal)
    sys.exit(main())
