"""Runs five nodes as in docker-compose.yml, with fault injection and a continuous backup.

The demo shows that deployment as it is. So Compose creates the containers instead of nodes.py, and Docker restarts the nodes that exit.
Only killed nodes are restarted here. Everything has this run's project name and is removed at the end. See scripts/demo-stack.sh.
"""

import os
import subprocess
import threading
import time
from pathlib import Path

import docker_cli
import programs
from checks import Failed
from runner import NODES, RESTART_CODE, RESTORE_SECONDS_MAX, Runner, execute

STACK = str(Path(__file__).resolve().parents[1] / "demo-stack.sh")
UP_SECONDS_MAX = 600
DOWN_SECONDS_MAX = 120


class Containers(Runner):
    kind = "containers"

    def __init__(self, binary, directory, note):
        super().__init__(binary, directory, note)
        self.ids = []
        # This process reports the exits of the containers.
        self.exits = None
        # For each node that is down, this says when to start it.
        self.restarts = {}
        self.compose_environment = {
            **os.environ, "PROJECT": f"vaultdb-demo-{os.getpid()}", "COMPOSE_IMAGE": f"vaultdb:demo-{os.getpid()}",
            "COMPOSE_WORK": os.path.join(directory, "compose"), "BINARY": binary,
            **{f"HTTP_PORT_{node}": str(port) for node, port in enumerate(self.ports)},
        }

    def spawn_all(self):
        self.ids = execute([STACK, "up"], UP_SECONDS_MAX, self.compose_environment).split()
        if len(self.ids) != NODES:
            raise Failed(f"{len(self.ids)} containers instead of {NODES}")

    def start(self):
        super().start()
        self.watch_exits()

    def stop(self):
        if self.exits:
            self.exits.kill()
            self.exits.wait()
        super().stop()
        programs.run(STACK, "down", timeout=DOWN_SECONDS_MAX, env=self.compose_environment)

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

    def log_tails(self):
        return "\n".join(f"--- the end of node{node}'s log\n{docker_cli.log_tail(name)}" for node, name in enumerate(self.ids))

    def kill_for(self, nodes, away_seconds, wiped=False):
        docker_cli.call("kill", *(self.ids[node] for node in nodes))
        when = time.monotonic() + away_seconds
        for node in nodes:
            self.note(node, "killed (docker kill)" + (", data deleted" if wiped else ""))
            if wiped:
                self.delete_data(node)
            with self.lock:
                self.restarts[node] = when

    def delete_data(self, node):
        docker_cli.call(
            "run", "--rm", "--network", "none", "--volumes-from", self.ids[node], "--entrypoint", "find",
            self.compose_environment["COMPOSE_IMAGE"], "/data", "-mindepth", "1", "-delete",
        )

    def restore(self):
        flags = docker_cli.inspect(self.ids[0])["Args"]
        printed = execute([STACK, "restore", *flags], RESTORE_SECONDS_MAX, self.compose_environment)
        with self.lock:
            self.restarts = dict.fromkeys(range(NODES), 0.0)
        return printed

    def restart_due_nodes(self):
        with self.lock:
            due = [node for node, when in self.restarts.items() if time.monotonic() >= when]
            for node in due:
                del self.restarts[node]
        for node in due:
            try:
                docker_cli.call("start", self.ids[node])
            except Failed as error:
                self.broken = self.broken or str(error)
                return
            self.note(node, "restarted")
