"""The systems that a suite compares through the etcd API: this build, another binary, and etcd."""

import argparse
import os

import clusters
import script
import usage
from tables import version

THIS = "VaultDB"
OTHER = "other"
ETCD = "etcd"
# Distance between the ports of the two builds.
PORT_SHIFT = 100


def arguments(description: str) -> script.Arguments:
    found = script.Arguments(description, "etcd", "etcd-load", fast=True)
    found.add_argument("--other", metavar="BINARY", help="also measure this build of vaultdb")
    found.add_argument("--without-etcd", action="store_true", help="leave out etcd")
    return found


def binaries(args: argparse.Namespace) -> dict[str, str]:
    found = {THIS: args.vaultdb, OTHER: args.other, ETCD: None if args.without_etcd else args.etcd}
    return {name: binary for name, binary in found.items() if binary}


def cluster(args: argparse.Namespace, name: str, nodes: int) -> clusters.Cluster:
    """Not started yet. Clusters of different names can run side by side."""
    kind = clusters.Etcd if name == ETCD else clusters.VaultDbAsEtcd
    return kind(binaries(args)[name], nodes, os.path.join(args.data, name), usage.SETTINGS, PORT_SHIFT if name == OTHER else 0)


def describe(args: argparse.Namespace) -> str:
    return "- " + "; ".join(f"{name}: {version(binary)}" for name, binary in binaries(args).items())
