"""Measures durable writes per second: loads the leader of a local cluster with `vaultdb bench put`."""

import os
import subprocess

import clusters
import machine
import script


def main():
    arguments = script.Arguments(f"{__doc__} Further flags go to `vaultdb bench`.")
    arguments.number("nodes", "size of the cluster", 5, 1, 7)
    args, flags = arguments.parse()
    print("\n".join(machine.describe(args.data)))
    print(f"- {args.nodes} nodes and the load on this machine\n", flush=True)
    with clusters.VaultDb(args.vaultdb, args.nodes, os.path.join(args.data, "nodes")) as cluster:
        endpoint = cluster.endpoint(cluster.wait_leader())
        return subprocess.run([args.vaultdb, "bench", "put", "--endpoints", endpoint, *flags], check=False).returncode


if __name__ == "__main__":
    script.run(main)
