"""Measures the processor time that a read over TLS takes in the Python clients, compared with a bare `http.client`."""

import asyncio
import statistics
import time
from collections.abc import Callable

import checks
import clusters
import machine
import script
import vaultdb
from tables import table

TIMEOUT_SECONDS = 10


def make_readers(node: clusters.SecureVaultDb, reads: int) -> dict[str, Callable[[], None]]:
    connection = node.connect(0, TIMEOUT_SECONDS)
    headers = {"Authorization": f"Bearer {node.token}"}
    client = vaultdb.Client(node.endpoint(0), ca_file=node.authority(), token=node.token)
    async_client = vaultdb.AsyncClient(node.endpoint(0), ca_file=node.authority(), token=node.token)
    client.put("key", "v" * 100)

    def read_bare() -> None:
        for _ in range(reads):
            connection.request("GET", "/v1/kv/key", headers=headers)
            response = connection.getresponse()
            response.read()
            if response.status != 200:
                raise checks.Failed(f"a read has the status {response.status}")

    def read_blocking() -> None:
        for _ in range(reads):
            client.get("key")

    async def read_async() -> None:
        for _ in range(reads):
            await async_client.get("key")

    return {"http.client": read_bare, "Client": read_blocking, "AsyncClient": lambda: asyncio.run(read_async())}


def cpu_seconds(work: Callable[[], None]) -> float:
    began = time.process_time()
    work()
    return time.process_time() - began


def main() -> None:
    arguments = script.Arguments(__doc__, name="python")
    arguments.number("rounds", "interleaved rounds", 7, 1, 100)
    arguments.number("reads", "reads of each client in a round", 2000, 1, 100_000)
    args = arguments.parse_all()
    with clusters.SecureVaultDb(args.vaultdb, 1, f"{args.data}/node") as node:
        readers = make_readers(node, args.reads)
        rounds = [[cpu_seconds(read) for read in readers.values()] for _ in range(args.rounds)]
    medians = [statistics.median(times) for times in zip(*rounds, strict=True)]
    rows = [[name, f"{used / args.reads * 1e6:.0f}", f"{used / medians[0]:.2f}"] for name, used in zip(readers, medians, strict=True)]
    print("\n".join([*machine.describe(args.data), "", *table(["client", "µs of CPU for a read", "ratio"], rows)]))


if __name__ == "__main__":
    script.run(main)
