"""The chart in deploy/helm: what it renders, and what Kubernetes makes of it."""

import base64
import contextlib
import json
import os
import re
import shutil
import socket
import ssl

import clusters
import pages
import programs
import pytest
import yaml
from nodes import Node

import objects
import paths

CHART = paths.ROOT / "deploy/helm/vaultdb"
HELM = paths.PROGRAMS / "helm"
LABELS_OF_HELM = {"app.kubernetes.io/instance"}
RECIPIENT = "age1ql3z7hjy54pw3hyww5ayyfg7zqgvc7w3j2elw8zmrj2kg5sfn9aqmcac8p"
EVERY_OPTION = {
    "image": {"repository": "registry.example/vaultdb", "tag": "1", "pullSecrets": ["pull"], "pullPolicy": "Always"},
    "fullnameOverride": "vaultdb", "commonLabels": {"team": "storage"}, "updateStrategy": "OnDelete",
    "restore": {"from": "s3://backups/old", "identitySecret": "key", "to": 1_000_000, "cluster": "one"},
    "resources": {"limits": {"cpu": 2}}, "spreadOverZones": "ScheduleAnyway",
    "topologySpreadConstraints": [{"topologyKey": "rack", "maxSkew": 1, "whenUnsatisfiable": "ScheduleAnyway"}],
    "affinity": {"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [{"topologyKey": "rack"}]}},
    "podLabels": {"tier": "data"}, "podSecurityContext": {"runAsNonRoot": True, "seccompProfile": {"type": "RuntimeDefault"}},
    "serviceAccount": {"create": True, "annotations": {"role": "backup"}},
    "extraEnv": [{"name": "TZ", "value": "UTC"}], "extraEnvFrom": [{"configMapRef": {"name": "more"}}],
    "extraVolumes": [{"name": "more", "emptyDir": {}}], "extraVolumeMounts": [{"name": "more", "mountPath": "/more"}],
    "service": {"type": "NodePort", "annotations": {"team": "storage"}}, "networkPolicy": {"enabled": False}, "ipv6": True,
    "replicas": 5, "existingSecret": "own", "clientCertificates": {"caSecret": "clients", "grantAll": True},
    "jwt": {
        "keysConfigMap": "keys", "issuer": "https://issuer.example", "audience": "store", "userClaim": "email",
        "otherIssuers": [{"label": "east", "keysConfigMap": "east-keys", "issuer": ["https://old.example", "https://new.example"]}],
    },
    "backup": {"to": "s3://backups/shop", "secret": "s3", "recipients": [RECIPIENT]},
    "cpu": 1, "memory": "1.5Gi", "storage": {"size": "100G", "className": "fast"},
    "spreadOverHosts": "ScheduleAnyway", "nodeSelector": {"disk": "ssd"}, "tolerations": objects.TOLERATE_ALL,
    "priorityClassName": "system-cluster-critical", "podAnnotations": {"team": "storage"},
    "clusterDomain": "example", "allowedHosts": ["db.example"],
    "settings": {"history_retention": "24h", "history_revisions_min": 1_000_000, "audit_writes": True},
    "serviceMonitor": {"enabled": True, "secret": "scrape", "interval": "5s", "labels": {"release": "prometheus"}},
}


def by_kind_and_name(text):
    return {(each["kind"], each["metadata"]["name"]): each for each in yaml.safe_load_all(text) if each}


def without_labels_of_helm(value):
    if isinstance(value, dict):
        return {key: without_labels_of_helm(each) for key, each in value.items() if key not in LABELS_OF_HELM}
    return [without_labels_of_helm(each) for each in value] if isinstance(value, list) else value


@pytest.fixture
def every_option(tmp_path):
    assert EVERY_OPTION.keys() == yaml.safe_load((CHART / "values.yaml").read_text()).keys()
    (tmp_path / "values.json").write_text(json.dumps(EVERY_OPTION))
    return f"--values={tmp_path}/values.json"


@pytest.fixture
def closed_endpoint():
    with socket.socket() as reserved:
        reserved.bind(("127.0.0.1", 0))
        yield f"https://127.0.0.1:{reserved.getsockname()[1]}"


def test_lint_passes(every_option):
    programs.output(HELM, "lint", "--strict", CHART)
    programs.output(HELM, "lint", "--strict", CHART, every_option)


def test_the_chart_has_the_version_of_the_binary():
    chart = yaml.safe_load((CHART / "Chart.yaml").read_text())
    assert chart["version"] == chart["appVersion"] == programs.output(paths.VAULTDB, "--version").split()[1]


def test_the_manifest_equals_the_defaults_of_the_chart():
    rendered = by_kind_and_name(programs.output(HELM, "template", "vaultdb", CHART, "--set=existingSecret=vaultdb,image.tag=local"))
    manifest = by_kind_and_name((paths.ROOT / "deploy/kubernetes/vaultdb.yaml").read_text())
    assert {key: without_labels_of_helm(each["spec"]) for key, each in rendered.items()} == {
        key: each["spec"] for key, each in manifest.items()
    }


@pytest.mark.parametrize("value, named", [
    ("replicas=4", "replicas"), ("replica=5", "replica"), ("memory=255Mi", "memory"),
    ("serviceMonitor.enabled=true", "secret"), ("clientCertificates.grantAll=true", "caSecret"), ("jwt.keysConfigMap=keys", "issuer"),
    ("backup.to=s3://backups", "backup.secret"), ("backup.to=/data/archive,backup.secret=s3", "backup/to"),
    ("backup.secret=s3", "backup.secret"), ("backup.to=s3://backups,backup.secret=s3,backup.recipients={key}", "backup/recipients"),
    ("memory=0.25G", "memory"), ("restore.to=5", "restore"), (r"podLabels.app\.kubernetes\.io/name=a", "app.kubernetes.io/name"),
    ("settings.history_retentoin=24h", "history_retentoin is not a setting"), ("settings.insecure=true", "insecure cannot be set"),
])
def test_a_wrong_value_is_refused_by_name(value, named):
    done = programs.run(HELM, "template", "vaultdb", CHART, f"--set={value}")
    assert done.returncode != 0 and named in done.stderr


def test_each_issuer_gets_its_names_and_a_volume_that_may_be_missing(every_option: str) -> None:
    rendered = programs.output(HELM, "template", "vaultdb", CHART, every_option, "--set=jwt.issuer={old,new}")
    pod = by_kind_and_name(rendered)["StatefulSet", "vaultdb"]["spec"]["template"]["spec"]
    [container] = pod["containers"]
    names = "issuer=https://old.example,issuer=https://new.example"
    east = f"--jwt-other-issuer=label=east,keys=/etc/vaultdb-jwt-east/keys,{names},audience=vaultdb,user_claim=sub"
    assert {"--jwt-issuer=old", "--jwt-issuer=new", east} <= set(container["args"])
    optional = {volume["name"]: volume["configMap"]["name"] for volume in pod["volumes"] if volume.get("configMap", {}).get("optional")}
    mounted = {mount["mountPath"]: optional[mount["name"]] for mount in container["volumeMounts"] if mount["name"] in optional}
    assert mounted == {"/etc/vaultdb-jwt": "keys", "/etc/vaultdb-jwt-east": "east-keys"}


def test_the_chart_knows_every_setting():
    documented = re.findall(r"^\| `(\w+)` \|", (paths.ROOT / "docs/reference/settings.md").read_text(), re.MULTILINE)
    assert re.findall(r"^-?(\w+)$", (CHART / "settings.txt").read_text(), re.MULTILINE) == sorted(documented)


@pytest.mark.parametrize("values", sorted(paths.ROOT.glob("tests/releases/*/chart-values.yaml")), ids=lambda path: path.parent.name)
def test_the_values_of_each_release_give_the_defaults(tmp_path, values):
    """`helm upgrade --reuse-values` puts them in the place of values.yaml."""
    shutil.copytree(CHART, tmp_path / "chart")
    shutil.copy(values, tmp_path / "chart/values.yaml")
    old, new = (programs.output(HELM, "template", "vaultdb", chart, "--set=existingSecret=own") for chart in (tmp_path / "chart", CHART))
    assert old == new


def helm(plane, namespace, *arguments):
    return programs.output(HELM, *arguments, f"--namespace={namespace}", f"--kubeconfig={plane.kubeconfig}")


def create_namespace(plane, name):
    """It admits only pods that meet Kubernetes' strictest standard."""
    labels = {"pod-security.kubernetes.io/enforce": "restricted"}
    plane.api.call("POST", "/api/v1/namespaces", {"metadata": {"name": name, "labels": labels}})
    plane.wait_for(f"/api/v1/namespaces/{name}/serviceaccounts/default")


def wait_for_pods(plane, namespace, count, check=lambda pod: True):
    def found():
        plane.restart_exited_controllers()
        pods = plane.api.get(f"/api/v1/namespaces/{namespace}/pods")["items"]
        return len(pods) == count and all(map(check, pods)) and pods

    return programs.wait_until(f"{count} pods in {namespace}", found)


def test_the_pods_are_scheduled_on_different_hosts(plane):
    nodes = objects.create_nodes(plane.api, 3)
    for name in nodes:
        volume = {"capacity": {"storage": "10Gi"}, "accessModes": ["ReadWriteOnce"], "hostPath": {"path": "/none"}}
        plane.api.call("POST", "/api/v1/persistentvolumes", objects.named(name, spec=volume))
    create_namespace(plane, "spread")
    helm(plane, "spread", "install", "shop", CHART, f"--set-json=tolerations={json.dumps(objects.TOLERATE_ALL)}")
    pods = wait_for_pods(plane, "spread", 3, lambda pod: "nodeName" in pod["spec"])
    assert sorted(pod["spec"]["nodeName"] for pod in pods) == nodes
    budget = "/apis/policy/v1/namespaces/spread/poddisruptionbudgets/shop-vaultdb"
    programs.wait_until("the budget covers the pods", lambda: plane.api.get(budget)["status"]["expectedPods"] == 3)


def test_the_cluster_secret_survives_an_upgrade_and_a_new_installation(plane):
    def secret(name="vaultdb"):
        return base64.b64decode(plane.api.get(f"/api/v1/namespaces/secret/secrets/{name}")["data"]["cluster-secret"])

    create_namespace(plane, "secret")
    helm(plane, "secret", "install", "vaultdb", CHART)
    first = secret()
    assert len(base64.b64decode(first)) == 32
    helm(plane, "secret", "upgrade", "vaultdb", CHART, "--set=replicas=5")
    assert secret() == first
    helm(plane, "secret", "uninstall", "vaultdb")
    helm(plane, "secret", "install", "vaultdb", CHART)
    assert secret() == first
    helm(plane, "secret", "install", "other", CHART)
    assert secret("other-vaultdb") != first


def test_changes_that_would_harm_the_cluster_are_refused(plane):
    def report(number, ready, **status):
        conditions = [{"type": "Ready", "status": str(ready)}]
        plane.api.call("PATCH", f"/api/v1/namespaces/harm/pods/vaultdb-{number}/status", {"status": {"conditions": conditions, **status}})

    def refusal(values, down=()):
        for number in range(5):
            report(number, number not in down)
        flags = [f"--set={values}", "--reuse-values", "--dry-run=server", "--namespace=harm", f"--kubeconfig={plane.kubeconfig}"]
        done = programs.run(HELM, "upgrade", "vaultdb", CHART, *flags)
        return done.stderr if done.returncode else None

    create_namespace(plane, "harm")
    helm(plane, "harm", "install", "vaultdb", CHART, "--set=replicas=5")
    wait_for_pods(plane, "harm", 5)
    assert "not ready: vaultdb-0, vaultdb-3" in refusal("image.tag=next", down=[0, 3])
    for harmless in ([0], [0, 4], [0, 1, 2]):
        assert refusal("image.tag=next", down=harmless) is None
    assert refusal("updateStrategy=OnDelete", down=[0, 3]) is None
    assert "pod/vaultdb-0" in refusal("restore.from=/backup")
    assert "members: vaultdb-3, vaultdb-4" in refusal("replicas=3", down=[3, 4])
    for number in (3, 4):
        exited = {"terminated": {"exitCode": 1, "message": "was removed from cluster"}}
        report(number, False, containerStatuses=[{"name": "vaultdb", "lastState": exited}])
    assert refusal("replicas=3", down=[3, 4]) is None
    assert "not ready: vaultdb-1" in refusal("replicas=3", down=[1, 3, 4])
    for strategy in ("OnDelete", "RollingUpdate"):
        helm(plane, "harm", "upgrade", "vaultdb", CHART, "--reuse-values", f"--set=updateStrategy={strategy}")


def test_kubernetes_and_a_node_accept_every_option(plane, certificates, every_option, closed_endpoint, tmp_path):
    plane.wait_for(objects.define(plane.api, "monitoring.coreos.com", "ServiceMonitor"))
    create_namespace(plane, "options")
    helm(plane, "options", "install", "vaultdb", CHART, every_option)
    monitor = plane.api.get("/apis/monitoring.coreos.com/v1/namespaces/options/servicemonitors/vaultdb")
    selector = ",".join(f"{key}={value}" for key, value in monitor["spec"]["selector"]["matchLabels"].items())
    [service] = plane.api.get(f"/api/v1/namespaces/options/services?labelSelector={selector}")["items"]
    assert monitor["spec"]["endpoints"][0]["port"] in [port["name"] for port in service["spec"]["ports"]]

    [container] = wait_for_pods(plane, "options", 5)[0]["spec"]["containers"]
    (tmp_path / "cluster-secret").write_text(base64.b64encode(os.urandom(32)).decode())
    local = {
        "$(POD).$(DOMAIN)": "localhost", "$(POD)": "vaultdb-0", "$(DOMAIN)": "localhost", "$(NAMESPACE)": "options",
        "/etc/vaultdb-jwt/keys": certificates.file("server.pem"), "/etc/vaultdb-jwt-east/keys": certificates.file("client.pem"),
        "/etc/vaultdb-clients/ca.crt": certificates.file("ca.pem"), "/etc/vaultdb": str(tmp_path), "/data": str(tmp_path),
    }
    variables = {each["name"]: pages.replace(each["value"], local) for each in container["env"] if each["name"].startswith("VAULTDB_")}
    assert container["envFrom"] == [{"secretRef": {"name": "s3"}}, *EVERY_OPTION["extraEnvFrom"]]
    assert {"--restore-from=s3://backups/old", "--restore-to=1000000"} <= set(container["args"])
    assert {"--backup-to=s3://backups/shop", f"--backup-recipient={RECIPIENT}"} <= set(container["args"])
    variables |= {"AWS_ENDPOINT_URL": closed_endpoint, "AWS_REGION": "test", "AWS_ACCESS_KEY_ID": "id", "AWS_SECRET_ACCESS_KEY": "key"}
    # The names of the peers exist only in Kubernetes. Without them, the node forms a cluster of its own.
    flags = [pages.replace(flag, local) for flag in container["args"] if not flag.startswith(("--peers", "--bootstrap", "--restore"))]
    node = Node([paths.VAULTDB, *flags], tmp_path / "node.log", variables).start()
    try:
        def writes():
            assert node.is_running(), node.log_tail()
            tls = ssl.create_default_context()
            tls.load_cert_chain(certificates.file("client.pem"), certificates.file("client.key"))
            with contextlib.suppress(OSError):
                tls.load_verify_locations(tmp_path / "node/ca.pem")
            return clusters.ask("https://localhost:2379/v3/kv/put", {"key": "YQ=="}, tls=tls)

        programs.wait_until("a client of the own authority writes", writes)
    finally:
        node.kill()
