"""An S3 server that the pods can reach."""

import contextlib
import json
import urllib.request
from collections.abc import Iterator
from pathlib import Path

import clusters
import programs

import tools

KEY_ID, SECRET_KEY = "test", "test-secret"
FILER = "http://127.0.0.1:8888"


def post(url: str) -> bool:
    request = urllib.request.Request(url, method="POST")
    with contextlib.suppress(OSError), urllib.request.urlopen(request, timeout=tools.WAIT_SECONDS_MAX):
        return True
    return False


@contextlib.contextmanager
def serve(address: str, directory: Path) -> Iterator[dict[str, str]]:
    """It has one bucket, named "bucket". Yields the variables for its clients."""
    user = {"name": "test", "credentials": [{"accessKey": KEY_ID, "secretKey": SECRET_KEY}], "actions": ["Read", "Write", "List"]}
    (directory / "s3.json").write_text(json.dumps({"identities": [user]}))
    store = "server -ip=127.0.0.1 -ip.bind=127.0.0.1 -master.peers=none -master.telemetry=false -dir=. -volume.minFreeSpace=1MiB"
    store += " -volume.max=32 -filer -filer.localSocket=filer.sock"
    gateway = f"s3 -ip.bind={address} -config=s3.json -iam=false -port.iceberg=0 -localSocket=s3.sock"
    with contextlib.ExitStack() as stack:
        for line in (store, gateway):
            command = [tools.SEAWEEDFS / "weed", "-logtostderr", *line.split()]
            process = stack.enter_context(clusters.spawn(command, directory / "weed.log", programs.environment(directory), directory))
            stack.callback(process.kill)
        tools.wait_until("the bucket is created", lambda: post(f"{FILER}/buckets/bucket/"))
        yield {
            "AWS_ACCESS_KEY_ID": KEY_ID, "AWS_SECRET_ACCESS_KEY": SECRET_KEY, "AWS_REGION": "us-east-1",
            "AWS_ENDPOINT_URL": f"http://{address}:8333",
        }
