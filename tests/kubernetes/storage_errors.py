"""Finds the errors about storage in the log of an API server, and reduces each to its cause, which is the same in every run."""

import pathlib
import re

ON_ETCD = pathlib.Path(__file__).with_name("etcd_errors.txt")
# Up to the end of the line, of the quoted string, or of a field in a list such as "err: TEXT, panic-reason: <nil>".
REST = r'(?:(?!, [\w-]+: )[^"\\])*'
FROM_THE_STORE = re.compile(rf"(?:etcdserver|vaultdb): {REST}")
# The words depend on the moment at which a node fails, or at which the API server gives up.
INTERRUPTED = re.compile(
    r"EOF|connection (?:reset|refused)|broken pipe|closed network connection|transport is closing|keepalive ping failed"
    r"|context (?:canceled|deadline exceeded)|operation was canceled|i/o timeout|code = (?:Canceled|DeadlineExceeded)"
)
FROM_GRPC = re.compile(r'(?:rpc error|connection error): .*|"logger":"etcd-client".*"msg":(.*)')
# Warnings and errors of the files that make up the API server's storage layer.
FROM_THE_STORAGE_LAYER = re.compile(
    r"^[WEF]\d{4} \S+ +\d+ (cacher|cache_watcher|watch_cache|delegator|watcher|watch_progress|progress_requester|store|compact"
    r"|stats|etcd3|feature_support_checker|lease_manager)\.go:\d+\] (.*)"
)
# The reason for which a cache is filled anew counts as a cause of its own.
CACHE_FILLED_ANEW = re.compile(r'Terminating all watchers from cacher|reflector="storage/cacher.*? err="(.*)')


def cause(line):
    """None if the line is not such an error."""
    layer, refill = FROM_THE_STORAGE_LAYER.search(line), CACHE_FILLED_ANEW.search(line)
    if found := FROM_THE_STORE.search(line):
        # A client may ask for a compacted revision. The compactor must not find one.
        return ("compactor: " if layer and layer[1] == "compact" else "") + found[0].strip()
    if not (found := FROM_GRPC.search(line) or refill or layer):
        return None
    if INTERRUPTED.search(line):
        return "(a request or a connection was interrupted)"
    return found[found.lastindex or 0]


def find(log):
    """Each cause with its first line."""
    causes = {}
    for line in log.splitlines():
        if found := cause(line):
            causes.setdefault(re.sub(r"\d+", "N", found), line)
    return causes


def on_etcd():
    return {line for line in ON_ETCD.read_text().splitlines() if not line.startswith("#")}


def record(causes):
    comments = [line for line in ON_ETCD.read_text().splitlines() if line.startswith("#")]
    ON_ETCD.write_text("\n".join([*comments, *sorted(on_etcd() | set(causes))]) + "\n")
