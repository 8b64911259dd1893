"""An S3 server that the pods can reach."""

import contextlib
import json
from collections.abc import Iterator
from pathlib import Path

import programs
from endpoint import Endpoint
from nodes import Node

import paths

KEY_ID, SECRET_KEY = "test", "test-secret"
FILER = Endpoint("127.0.0.1", 8888, programs.WAIT_SECONDS_MAX)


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
            command = [paths.SEAWEEDFS / "weed", "-logtostderr", *line.split()]
            stack.enter_context(Node(command, directory / "weed.log"))
        programs.wait_until("the bucket is created", lambda: 200 <= FILER.request("POST", "/buckets/bucket/")[0] < 300)
        yield {
            "AWS_ACCESS_KEY_ID": KEY_ID, "AWS_SECRET_ACCESS_KEY": SECRET_KEY, "AWS_REGION": "us-east-1",
            "AWS_ENDPOINT_URL": f"http://{address}:8333",
        }
