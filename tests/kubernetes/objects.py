"""Kubernetes objects for the tests."""

DEFAULT = "/api/v1/namespaces/default"


def named(name, **fields):
    return {"metadata": {"name": name}, **fields}


def event(name, **fields):
    return named(name, involvedObject={"kind": "Pod", "namespace": "default", "name": "none"}, **fields)


def create_nodes(api, count):
    """Returns their names. No kubelet reports for them, so after a while only Pods with TOLERATE_ALL are scheduled there."""
    names = [f"fake-{number}" for number in range(count)]
    for name in names:
        status = {"capacity": {"cpu": "32", "memory": "64Gi", "pods": "110"}, "conditions": [{"type": "Ready", "status": "True"}]}
        api.call("POST", "/api/v1/nodes", {"metadata": {"name": name, "labels": {"kubernetes.io/hostname": name}}, "status": status})
    return names


TOLERATE_ALL = [{"operator": "Exists"}]


def deployment(name, replicas):
    labels = {"app": name}
    pod = {"metadata": {"labels": labels}, "spec": {"containers": [{"name": name, "image": "none"}], "tolerations": TOLERATE_ALL}}
    return named(name, spec={"replicas": replicas, "selector": {"matchLabels": labels}, "template": pod})


def define(api, group, kind):
    """Creates a custom resource that may have any fields, and returns the path of its objects in the namespace `default`."""
    plural = f"{kind.lower()}s"
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    version = {"name": "v1", "served": True, "storage": True, "schema": schema}
    spec = {"group": group, "scope": "Namespaced", "names": {"kind": kind, "plural": plural}, "versions": [version]}
    api.call("POST", "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", named(f"{plural}.{group}", spec=spec))
    return f"/apis/{group}/v1/namespaces/default/{plural}"
