"""Runs the pods of a StatefulSet as Docker containers, with the manifest's arguments, variables, names, user and probes."""

import http.client
import os
import re
import secrets
import ssl
import sys

import docker_cli

NAMESPACE = "test"


def expand(text, variables):
    return re.sub(r"\$\((\w+)\)", lambda match: variables[match[1]], text)


class Pods:
    """A context manager that removes all containers and volumes that it created. Pods are given by their ordinal."""

    def __init__(self, stateful_set, image):
        self.name = stateful_set["metadata"]["name"]
        self.domain = f"{stateful_set['spec']['serviceName']}.{NAMESPACE}.svc"
        self.spec = stateful_set["spec"]["template"]["spec"]
        [self.container] = self.spec["containers"]
        self.ports = {port["name"]: port["containerPort"] for port in self.container["ports"]}
        self.image = image
        self.network = f"vaultdb-pods-{os.getpid()}"
        self.volumes = set()
        # Ordinal -> what `docker inspect` says about its container.
        self.running = {}

    def __enter__(self):
        docker_cli.call("network", "create", self.network)
        return self

    def __exit__(self, error, *_):
        for pod in list(self.running):
            if error:
                print(f"--- the end of the log of pod {pod}\n{docker_cli.log_tail(self.running[pod]['Id'])}", file=sys.stderr)
            self.delete(pod)
        docker_cli.call("volume", "rm", *self.volumes, check=False, stderr=None)
        docker_cli.call("network", "rm", self.network, check=False, stderr=None)

    def volume(self, name, fill):
        """Creates a volume unless it exists. As in Kubernetes, it belongs to root and to the group `fsGroup`."""
        volume = f"{self.network}-{name}"
        if volume not in self.volumes:
            self.volumes.add(volume)
            script = f"cd /mnt && chgrp {self.spec['securityContext']['fsGroup']} . && chmod 2775 . && {fill}"
            flags = ["--rm", "--network=none", "--user=0", f"--volume={volume}:/mnt", "--entrypoint=sh"]
            docker_cli.call("run", *flags, self.image, "-c", script)
        return volume

    def mounts(self, pod):
        [secret] = self.spec["volumes"]
        fill = f"echo {secrets.token_hex(32)} >cluster-secret && chmod {secret['secret']['defaultMode']:o} cluster-secret"
        for mount in self.container["volumeMounts"]:
            volume = self.volume("secret", fill) if mount["name"] == secret["name"] else self.volume(pod, "mkdir -m 700 lost+found")
            yield f"--volume={volume}:{mount['mountPath']}:{'ro' if mount.get('readOnly') else 'rw'}"

    def variables(self, pod):
        fields, found = {"metadata.name": f"{self.name}-{pod}", "metadata.namespace": NAMESPACE}, {}
        for each in self.container["env"]:
            found[each["name"]] = expand(each["value"], found) if "value" in each else fields[each["valueFrom"]["fieldRef"]["fieldPath"]]
        return found

    def start(self, pod):
        variables, security = self.variables(pod), {**self.spec["securityContext"], **self.container["securityContext"]}
        container = docker_cli.call(
            "run", "--detach", "--no-healthcheck", f"--network={self.network}",
            f"--network-alias={self.name}-{pod}.{self.domain}", f"--network-alias={self.name}.{NAMESPACE}.svc",
            # Unknown names are not looked up outside of the container.
            "--dns=127.0.0.1",
            f"--user={security['runAsUser']}:{security['runAsGroup']}", f"--group-add={security['fsGroup']}",
            f"--read-only={security['readOnlyRootFilesystem']}",
            f"--security-opt=no-new-privileges={not security['allowPrivilegeEscalation']}",
            *(f"--cap-drop={name}" for name in security["capabilities"]["drop"]),
            *(f"--publish=127.0.0.1::{port}" for port in self.ports.values()),
            *(f"--env={name}={value}" for name, value in variables.items()),
            *self.mounts(pod), self.image, *(expand(arg, variables) for arg in self.container["args"]),
        )
        self.running[pod] = docker_cli.inspect(container)

    def delete(self, pod):
        docker_cli.remove(self.running.pop(pod)["Id"])

    def delete_volume(self, pod):
        self.volumes.remove(docker_cli.call("volume", "rm", f"{self.network}-{pod}"))

    def address(self, pod):
        return self.running[pod]["NetworkSettings"]["Networks"][self.network]["IPAddress"]

    def vaultdb(self, pod, *args):
        return docker_cli.call("exec", self.running[pod]["Id"], "vaultdb", *args, check=False, stderr=None)

    def get(self, pod, target, headers=None, seconds=5):
        """Returns (status, body); status 0 without a response. Like the kubelet, it uses the pod's IP address as the host and
        accepts any certificate. `target` has the fields of a probe's `httpGet`."""
        port = self.ports[target["port"]]
        published = int(self.running[pod]["NetworkSettings"]["Ports"][f"{port}/tcp"][0]["HostPort"])
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        assert target["scheme"] == "HTTPS", "secure nodes do not answer plain HTTP"
        connection = http.client.HTTPSConnection("127.0.0.1", published, timeout=seconds, context=context)
        try:
            connection.request("GET", target["path"], headers={"Host": f"{self.address(pod)}:{port}", **(headers or {})})
            answer = connection.getresponse()
            return answer.status, answer.read()
        except (OSError, http.client.HTTPException):
            return 0, b""
        finally:
            connection.close()

    def probe(self, pod, name):
        probe = self.container[name]
        return self.get(pod, probe["httpGet"], seconds=probe["timeoutSeconds"])[0]
