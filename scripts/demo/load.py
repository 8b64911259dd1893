"""Clients that write at a fixed rate. A request is retried with the same Idempotency-Key on the next node until it is acknowledged
or given up.

A request without a response has an unknown outcome; it does not count as failed.
"""

import http.client
import threading
import time

import api
import history

# Time limit of one attempt. The next attempt goes to another node.
ATTEMPT_SECONDS = 0.5
# After this time a request is not retried any more.
GIVE_UP_SECONDS = 10.0
# A node that failed gets no requests for this long, then one client at a time tries it.
SUSPENDED_SECONDS = 0.5
RETRY_SECONDS = 0.02
PREFIX = "demo/"
JOIN_SECONDS_MAX = GIVE_UP_SECONDS + 5


class RoundRobin:
    """Chooses the node of the next attempt. Shared by all clients, like a connection pool."""

    def __init__(self, nodes, clock=time.monotonic):
        self.clock = clock
        self.lock = threading.Lock()
        self.next = 0
        # When each node may be tried again; 0 if it did not fail.
        self.suspended = [0.0] * nodes

    def take(self):
        """The next node that is not suspended; if all are, the next one."""
        with self.lock:
            now, count = self.clock(), len(self.suspended)
            order = [(self.next + step) % count for step in range(count)]
            node = next((node for node in order if self.suspended[node] <= now), self.next)
            self.next = (node + 1) % count
            if self.suspended[node]:
                self.suspended[node] = now + SUSPENDED_SECONDS
            return node

    def succeeded(self, node):
        with self.lock:
            self.suspended[node] = 0.0

    def failed(self, node):
        with self.lock:
            self.suspended[node] = self.clock() + SUSPENDED_SECONDS


def outcome(status, body):
    """The outcome of a write, from its response."""
    if status == 200:
        return history.ACKNOWLEDGED
    return history.REFUSED if api.parsed(body).get("applied") == "no" else history.UNKNOWN


class Client(threading.Thread):
    def __init__(self, load, number):
        super().__init__(name=f"client{number}", daemon=True)
        self.load = load
        self.number = number
        # Node -> open connection.
        self.connections = {}
        self.done = []

    def run(self):
        due, sent = self.load.begin + self.number * self.load.interval / len(self.load.clients), 0
        while not self.load.stopped.wait(max(0.0, due - time.monotonic())):
            self.done.append(self.write(f"{self.load.prefix}{self.number}/{sent}", due))
            due, sent = due + self.load.interval, sent + 1
        for connection in self.connections.values():
            connection.close()

    def write(self, key, due):
        begin, attempts, maybe_applied = time.monotonic(), 0, False
        while True:
            attempts += 1
            state = self.attempt(key)
            now = time.monotonic()
            if state == history.ACKNOWLEDGED:
                return history.Request(key, due, now, state, attempts)
            maybe_applied |= state == history.UNKNOWN
            if now - begin >= GIVE_UP_SECONDS or not self.load.retry:
                state = history.UNKNOWN if maybe_applied else history.REFUSED
                return history.Request(key, due, now, state, attempts)
            time.sleep(RETRY_SECONDS)

    def attempt(self, key):
        node = self.load.nodes.take()
        state = self.send(node, key)
        if state == history.ACKNOWLEDGED:
            self.load.nodes.succeeded(node)
        else:
            self.load.nodes.failed(node)
        return state

    def send(self, node, key):
        connection = self.connections.get(node)
        if connection is None:
            connection = api.connection(self.load.ports[node], ATTEMPT_SECONDS)
            try:
                connection.connect()
            except OSError:
                # Nothing was sent.
                return history.REFUSED
            self.connections[node] = connection
        path = f"/v1/kv/{key}?timeout={round(ATTEMPT_SECONDS * 1000)}ms"
        headers = {"Idempotency-Key": f"{self.load.token}-{key}"}
        try:
            return outcome(*api.exchange(connection, "PUT", path, history.value_of(key, self.load.token).encode(), headers))
        except (OSError, http.client.HTTPException):
            connection.close()
            del self.connections[node]
            return history.UNKNOWN


class Load:
    """A context manager. The clients run from start() to stop(), at most until the end of the block."""

    def __init__(self, ports, clients, rate, token, prefix=PREFIX):
        self.ports = ports
        self.prefix = prefix
        self.retry = True
        # Requests per second of all clients together.
        self.rate = rate
        # Seconds between two requests of one client.
        self.interval = clients / rate
        self.token = token
        self.nodes = RoundRobin(len(ports))
        self.stopped = threading.Event()
        self.begin = self.end = None
        self.clients = [Client(self, number) for number in range(clients)]

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.stopped.set()

    def start(self):
        self.begin = time.monotonic()
        for client in self.clients:
            client.start()

    def stop(self, retry=True):
        """Waits until every request in flight has its outcome. Without `retry`, that is the outcome of its current attempt."""
        self.retry = retry
        self.end = time.monotonic()
        self.stopped.set()
        for client in self.clients:
            client.join(timeout=JOIN_SECONDS_MAX)

    def requests(self):
        return [request for client in self.clients for request in client.done]

    def recent(self, moment):
        """Requests that ended after a moment, without reading the whole history."""
        for client in self.clients:
            for request in reversed(client.done):
                if request.ended < moment:
                    break
                yield request

    def acknowledged_since(self, moment):
        """Whether a request that was due after a moment has been acknowledged."""
        return any(request.due >= moment and request.state == history.ACKNOWLEDGED for request in self.recent(moment))
