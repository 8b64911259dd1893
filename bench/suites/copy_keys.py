"""Copies keys between two clusters with `vaultdb export | vaultdb import`: time, peak memory, and whether all bytes are equal."""

import base64
import hashlib
import itertools
import json
import os
import re
import subprocess
import time
import urllib.request

import checks
import clusters
import machine
import script

PORT_SHIFT = 100
COPY_SECONDS_MAX = 3600
READ_SECONDS_MAX = 60
POLL_SECONDS = 0.02


def pairs(args):
    """In key order. Binary pairs cost more: they are imported one by one."""
    for number in range(args.keys):
        key = b"copy/%012d" % number
        noise = hashlib.shake_128(key).digest(args.bytes)
        yield (key + b"\xff\x00", noise) if number % 100 < args.binary else (key, base64.b64encode(noise)[: args.bytes])


def start(cluster, command, **streams):
    endpoints = cluster.endpoint(cluster.wait_leader())
    return subprocess.Popen([cluster.binary, command, "--endpoints", endpoints], env=cluster.environment, **streams)


def fill(cluster, args):
    with start(cluster, "import", stdin=subprocess.PIPE, stdout=subprocess.DEVNULL) as process:
        for pair in pairs(args):
            process.stdin.write(b'{"key_base64":"%s","value_base64":"%s"}\n' % tuple(map(base64.b64encode, pair)))
    if process.returncode != 0:
        raise checks.Failed("the source could not be filled")


def copy(source, target):
    """Peak memory of export and import, in MiB. getrusage would include the memory of this script."""
    exporter = start(source, "export", stdout=subprocess.PIPE)
    importer = start(target, "import", stdin=exporter.stdout, stdout=subprocess.DEVNULL)
    exporter.stdout.close()
    peaks = {exporter: 0, importer: 0}

    def ended():
        running = [process for process in peaks if process.poll() is None]
        for process in running:
            with open(f"/proc/{process.pid}/status", encoding="utf-8") as status:
                if peak := re.search(r"VmHWM:\s+(\d+) kB", status.read()):
                    peaks[process] = int(peak[1]) / 1024
        return not running

    checks.wait_until("the copy ends", COPY_SECONDS_MAX, ended, POLL_SECONDS)
    if exporter.returncode or importer.returncode:
        raise checks.Failed(f"export exited with code {exporter.returncode}, import with {importer.returncode}")
    return peaks.values()


def stored(cluster):
    """Read over HTTP, so that a mistake of `export` cannot hide one of `import`."""
    request = urllib.request.Request(cluster.url(0, "/v1/kv"), headers={"Accept": "application/x-ndjson"})
    with urllib.request.urlopen(request, timeout=READ_SECONDS_MAX) as lines:
        for item in map(json.loads, lines):
            yield tuple(
                item[name].encode() if name in item else base64.b64decode(item[f"{name}_base64"]) for name in ("key", "value")
            )


def main():
    arguments = script.Arguments(__doc__, name="copy")
    arguments.number("keys", "keys to copy", 1_000_000, 1, 100_000_000)
    arguments.number("bytes", "size of each value", 100, 0, 1024 * 1024)
    arguments.number("binary", "percentage of pairs that are not UTF-8", 10, 0, 100)
    arguments.number("nodes", "size of each cluster", 3, 1, 7)
    args = arguments.parse_all()
    print("\n".join(machine.describe(args.data)))
    print(f"- two clusters of {args.nodes}; values of {args.bytes:,} bytes, {args.binary} % binary\n", flush=True)
    with clusters.VaultDb(args.vaultdb, args.nodes, os.path.join(args.data, "source")) as source, \
            clusters.VaultDb(args.vaultdb, args.nodes, os.path.join(args.data, "target"), shift=PORT_SHIFT) as target:
        script.say("filling the source")
        fill(source, args)
        script.say("copying")
        began = time.monotonic()
        export_mib, import_mib = copy(source, target)
        seconds = time.monotonic() - began
        script.say("comparing")
        for expected, found in itertools.zip_longest(pairs(args), stored(target)):
            if expected != found:
                raise checks.Failed(f"the copy differs: expected {expected!r:.300}, found {found!r:.300}")
    print("| keys | time | keys/s | peak memory of export | of import | bytes |\n|---|---|---|---|---|---|")
    print(f"| {args.keys:,} | {seconds:.1f} s | {args.keys / seconds:,.0f} | {export_mib:.0f} MiB | {import_mib:.0f} MiB | all equal |")


if __name__ == "__main__":
    script.run(main)
