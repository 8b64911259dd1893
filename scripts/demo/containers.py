"""Runs five nodes as in docker-compose.yml, with fault injection and a continuous backup. Docker restarts nodes that exit; killed ones
are restarted here.

Everything has this run's project name and is removed at the end. See scripts/demo-stack.sh.
"""

import os
import subprocess
import threading
import time

import checks
import clusters
import docker_cli
from processes import NODES, RESTART_CODE, RESTORE_SECONDS_MAX, execute, free_shift

UP_SECONDS_MAX = 600
DOWN_SECONDS_MAX = 120
POLL_SECONDS = 0.05


class Containers:
    """A context manager with the interface of processes.Processes."""

    kind = "containers"
    nodes = NODES

    def __init__(self, binary, directory, note):
        self.stack = os.path.join(os.path.dirname(os.path.dirname(os.path.abspath(__file__))), "demo-stack.sh")
        first = clusters.VaultDb.client_port + free_shift(clusters.VaultDb.client_port)
        self.ports = [first + node for node in range(NODES)]
        self.note = note
        self.broken = None
        # (monotonic time, node) of each exit with RESTART_CODE.
        self.gave_up = []
        self.exits = None
        self.stopped = threading.Event()
        self.lock = threading.Lock()
        # Node -> when to start it.
        self.restarts = {}
        self.ids = []
        self.environment = {
            **os.environ, "PROJECT": f"vaultdb-demo-{os.getpid()}", "COMPOSE_IMAGE": f"vaultdb:demo-{os.getpid()}",
            "COMPOSE_WORK": os.path.join(directory, "compose"), "BINARY": binary,
            **{f"HTTP_PORT_{node}": str(port) for node, port in enumerate(self.ports)},
        }
        self.restarter = threading.Thread(target=self.run, name="restarter", daemon=True)

    def __enter__(self):
        try:
            self.ids = execute([self.stack, "up"], UP_SECONDS_MAX, self.environment).split()
            if len(self.ids) != self.nodes:
                raise checks.Failed(f"{len(self.ids)} containers instead of {self.nodes}")
            checks.wait_until("five containers form a cluster", clusters.START_SECONDS_MAX, self.formed)
        except BaseException as error:
            tails = self.log_tails()
            self.down()
            if isinstance(error, checks.Failed):
                raise checks.Failed(f"{error}\n{tails}") from None
            raise
        self.restarter.start()
        self.watch_exits()
        return self

    def __exit__(self, *_):
        self.stopped.set()
        if self.exits:
            self.exits.kill()
            self.exits.wait()
        if self.restarter.is_alive():
            self.restarter.join(timeout=clusters.START_SECONDS_MAX)
        self.down()

    def watch_exits(self):
        filters = [word for name in self.ids for word in ("--filter", f"container={name}")]
        self.exits = subprocess.Popen(
            ["docker", "events", "--filter", "event=die", *filters, "--format", "{{.Actor.ID}} {{.Actor.Attributes.exitCode}}"],
            stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True,
        )
        threading.Thread(target=self.read_exits, name="exits", daemon=True).start()

    def read_exits(self):
        for line in self.exits.stdout:
            name, code = line.split()
            if code == str(RESTART_CODE):
                node = self.ids.index(name)
                self.gave_up.append((time.monotonic(), node))
                self.note(node, f"exited with code {code}")

    def down(self):
        subprocess.run(
            [self.stack, "down"], env=self.environment, timeout=DOWN_SECONDS_MAX, check=False, stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL,
        )

    def formed(self):
        statuses = [clusters.ask(f"http://127.0.0.1:{port}/status") for port in self.ports]
        if not all(statuses):
            return False
        leaders = {status["cluster"]["leader"] for status in statuses}
        voters = [sum(member["role"] == "voter" for member in status["cluster"]["members"]) for status in statuses]
        return len(leaders) == 1 and None not in leaders and voters == [self.nodes] * self.nodes

    def log_tails(self):
        return "\n".join(f"--- the end of node{node}'s log\n{docker_cli.log_tail(name)}" for node, name in enumerate(self.ids))

    def kill(self, nodes, away, wiped=False):
        """Sends SIGKILL. The nodes restart after `away` seconds, with empty volumes if `wiped`."""
        docker_cli.call("kill", *(self.ids[node] for node in nodes))
        when = time.monotonic() + away
        for node in nodes:
            self.note(node, "killed (docker kill)" + (", data deleted" if wiped else ""))
            if wiped:
                self.delete_data(node)
            with self.lock:
                self.restarts[node] = when

    def delete_data(self, node):
        docker_cli.call(
            "run", "--rm", "--network", "none", "--volumes-from", self.ids[node], "--entrypoint", "find",
            self.environment["COMPOSE_IMAGE"], "/data", "-mindepth", "1", "-delete",
        )

    def restore(self):
        flags = docker_cli.inspect(self.ids[0])["Args"]
        printed = execute([self.stack, "restore", *flags], RESTORE_SECONDS_MAX, self.environment)
        with self.lock:
            self.restarts = dict.fromkeys(range(self.nodes), 0.0)
        return printed

    def run(self):
        while not self.stopped.wait(POLL_SECONDS):
            with self.lock:
                due = [node for node, when in self.restarts.items() if time.monotonic() >= when]
                for node in due:
                    del self.restarts[node]
            for node in due:
                try:
                    docker_cli.call("start", self.ids[node])
                except checks.Failed as error:
                    self.broken = str(error)
                    return
                self.note(node, "restarted")
