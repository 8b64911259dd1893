"""How long a store takes to renew a Lease object while its API server writes large objects as fast as it can."""

import base64
import itertools
import random
import re
import time
from concurrent.futures import ThreadPoolExecutor

import checks
from control_plane import ControlPlane

LEASES = "/apis/coordination.k8s.io/v1/namespaces/default/leases"
MAPS = "/api/v1/namespaces/default/configmaps"
WRITERS = 24
OBJECT_BYTES = 600_000
FLOOD_SECONDS = 10
RENEWERS = 4
PAUSE_SECONDS = 0.02
BUCKET = re.compile(r'^etcd_request_duration_seconds_bucket\{.*operation="update".*"leases.*le="([\d.]+)"\} (\d+)', re.M)


def histogram(plane: ControlPlane) -> dict[float, int]:
    return {float(bound): int(count) for bound, count in BUCKET.findall(plane.api.call("GET", "/metrics").decode())}


def p99_ms(plane: ControlPlane) -> float:
    """The API server measures its calls to the store. The result is interpolated within a bucket of its histogram."""
    large = {"data": {"text": base64.b64encode(random.Random(0).randbytes(OBJECT_BYTES * 3 // 4)).decode()}}
    before, end = histogram(plane), time.monotonic() + FLOOD_SECONDS

    def rewrite(number: int) -> None:
        path, content, pause = (MAPS, large, 0.0) if number < WRITERS else (LEASES, {}, PAUSE_SECONDS)
        plane.api.call("POST", path, {"metadata": {"name": f"flood-{number}"}, **content})
        while time.monotonic() < end:
            plane.api.call("PATCH", f"{path}/flood-{number}", {"metadata": {"labels": {"time": str(time.monotonic())}}})
            time.sleep(pause)

    with ThreadPoolExecutor(WRITERS + RENEWERS) as threads:
        list(threads.map(rewrite, range(WRITERS + RENEWERS)))
    counts = [(0.0, 0), *((bound, count - before.get(bound, 0)) for bound, count in histogram(plane).items())]
    rank = 0.99 * counts[-1][1]
    for (low, below), (high, within) in itertools.pairwise(counts):
        if below < rank <= within:
            return 1000 * (low + (high - low) * (rank - below) / (within - below))
    raise checks.Failed(f"the API server of {plane.store.name} reports no renewals")
