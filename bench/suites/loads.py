"""Runs a load generator against nodes and returns its report."""

import json
import os
import subprocess

from checks import Failed

# How much longer than its warm-up and measurement a generator may take.
SLACK_SECONDS = 60
PREFILL_SECONDS_MAX = 180
# etcd is measured with the best numbers of channels: this many, and only those at least this fast relative to the best.
CHANNELS_KEPT_MAX = 2
CHANNELS_SHARE_MIN = 0.85


def run(command, seconds):
    """The only run in the generator's JSON."""
    if "--prefill" in command:
        seconds += PREFILL_SECONDS_MAX
    # Dirty pages of an earlier run would slow this one down.
    os.sync()
    try:
        done = subprocess.run(command, capture_output=True, text=True, timeout=seconds + SLACK_SECONDS, check=False)
    except subprocess.TimeoutExpired:
        raise Failed(f"{' '.join(command)}: no result within {seconds + SLACK_SECONDS} s") from None
    if done.returncode != 0:
        raise Failed(f"{' '.join(command)}: exit code {done.returncode}: {done.stderr.strip()} {done.stdout.strip()}")
    return json.loads(done.stdout)["runs"][0]


def durations(time):
    seconds, warmup = time
    return ["--duration", f"{round(seconds * 1000)}ms", "--warmup", f"{round(warmup * 1000)}ms"]


def vaultdb(binary, endpoint, clients, time, operation="put", flags=()):
    """`endpoint`: one, or several separated by commas. `time`: seconds of the measurement and of the warm-up before it."""
    command = [binary, "bench", operation, "--endpoints", endpoint, "--connections", str(clients), "--output", "json"]
    return run([*command, *durations(time), *flags], sum(time))


def etcd(binary, endpoint, clients, time, channels, operation="put", flags=()):
    """`channels`: number of HTTP/2 connections that the clients share."""
    command = [binary, operation, "--endpoint", endpoint, "--connections", str(clients), "--channels", str(channels)]
    return run([*command, *durations(time), *flags], sum(time))


def prefill(cluster, generator, keys):
    """Writes every key once. `generator`: vaultdb, or etcd-load for etcd."""
    endpoint = cluster.endpoint(cluster.wait_leader())
    flags, time = ("--keys", str(keys), "--prefill"), (0.1, 0.0)
    if cluster.name == "etcd":
        command = [generator, "get", "--endpoint", endpoint]
    else:
        command = [generator, "bench", "get", "--endpoints", endpoint, "--output", "json", *cluster.sign_in()]
    run([*command, "--connections", "1", *durations(time), *flags], sum(time))


def measure(cluster, load, time, follower=False):
    """Runs `load(endpoint)` against the leader or a follower. Adds to its report what the nodes needed."""
    leader = cluster.wait_leader()
    before = sum(cluster.cpu_seconds())
    report = load(cluster.endpoint((leader + 1) % cluster.size if follower else leader))
    used = sum(cluster.cpu_seconds()) - before
    report["leader_moved"] = cluster.wait_leader() != leader
    # The warm-up is load as well, at about the same rate.
    report["server_cpu_us_per_request"] = 1e6 * used / max(report["requests_per_s"] * sum(time), 1)
    report["generator_busy"] = report["client_cpu_us_per_request"] * report["requests_per_s"] / 1e6
    return report


def best_channels(reports):
    """The numbers of channels that are worth measuring in every round. `reports`: one for each number."""
    rates = {channels: report["requests_per_s"] for channels, report in reports.items()}
    ranked = sorted(rates, key=rates.get, reverse=True)
    return [each for each in ranked if rates[each] >= CHANNELS_SHARE_MIN * rates[ranked[0]]][:CHANNELS_KEPT_MAX]
