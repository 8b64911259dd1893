"""kube-apiserver, the controller manager and the scheduler on a store. There is no kubelet and no cloud provider.

It needs the network namespace of scripts/own-network.sh.
"""

import json
import secrets
from pathlib import Path

import checks
from certified import Store
from kubernetes_api import Api
from nodes import Node

ADDRESS = "192.0.2.1"
START_SECONDS_MAX = 240
POLL_SECONDS = 0.3
API_SERVER = "kube-apiserver"
CONTROLLER_MANAGER = "kube-controller-manager"
SCHEDULER = "kube-scheduler"


class ControlPlane:
    """Flags name only addresses and files, so all other settings are the defaults. `close` stops what was started."""

    def __init__(self, programs: Path, directory: Path, store: Store, port: int = 6443) -> None:
        self.programs, self.directory, self.store, self.port = programs, directory, store, port
        self.servers: dict[str, Node] = {}
        token = secrets.token_hex(16)
        self.api = Api(ADDRESS, port, token, store.certificates.tls)
        directory.mkdir(parents=True, exist_ok=True)
        (directory / "tokens.csv").write_text(f"{token},admin,admin,system:masters\n")
        cluster = {"server": f"https://{ADDRESS}:{port}", "certificate-authority": store.certificates.file("ca.pem")}
        self.kubeconfig = directory / "kubeconfig"
        self.kubeconfig.touch(0o600)
        self.kubeconfig.write_text(json.dumps({
            "apiVersion": "v1", "kind": "Config", "current-context": "test",
            "clusters": [{"name": "test", "cluster": cluster}],
            "users": [{"name": "admin", "user": {"token": token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "admin"}}],
        }))

    def log(self, name: str) -> Path:
        return self.directory / f"{name}.log"

    def start(self, name: str, *flags: str) -> None:
        self.stop(name)
        self.servers[name] = Node([self.programs / name, *flags], self.log(name)).start()

    def stop(self, *names: str) -> None:
        for name in names:
            if name in self.servers:
                self.servers.pop(name).kill()

    def close(self) -> None:
        self.stop(*self.servers)

    def start_api_server(self, *flags: str) -> None:
        """Replaces a running one, and waits until it is ready."""
        file = self.store.certificates.file
        self.start(
            API_SERVER, f"--etcd-servers={self.store.etcd_urls()}",
            f"--etcd-cafile={file('ca.pem')}", f"--etcd-certfile={file('client.pem')}", f"--etcd-keyfile={file('client.key')}",
            f"--bind-address={ADDRESS}", f"--advertise-address={ADDRESS}", f"--secure-port={self.port}",
            f"--tls-cert-file={file('server.pem')}", f"--tls-private-key-file={file('server.key')}",
            "--token-auth-file=tokens.csv", "--authorization-mode=RBAC", "--service-cluster-ip-range=10.96.0.0/16",
            f"--service-account-issuer=https://{ADDRESS}", f"--service-account-key-file={file('server.key')}",
            f"--service-account-signing-key-file={file('server.key')}", *flags,
        )
        self.wait_for("/readyz")

    def start_controllers(self) -> None:
        common = [f"--kubeconfig={self.kubeconfig}", "--secure-port=0"]
        self.start(CONTROLLER_MANAGER, *common, f"--flex-volume-plugin-dir={self.directory}/plugins")
        self.start(SCHEDULER, *common)
        # Pods are refused until the controller manager has created it.
        self.wait_for("/api/v1/namespaces/default/serviceaccounts/default")

    def stop_controllers(self) -> None:
        self.stop(CONTROLLER_MANAGER, SCHEDULER)

    def restart_exited_controllers(self) -> None:
        """As a kubelet would. They exit by design when they cannot renew their lease for 10 s."""
        for name in self.servers.keys() - {API_SERVER}:
            if not self.servers[name].is_running():
                self.servers[name].start()

    def wait_for(self, path: str) -> None:
        def answers() -> bool:
            if not self.servers[API_SERVER].is_running():
                raise checks.Failed(f"the API server on {self.store.name} has exited")
            self.restart_exited_controllers()
            return self.api.send("GET", path)[0] == 200

        try:
            checks.wait_until(f"the API server on {self.store.name} serves {path}", START_SECONDS_MAX, answers, POLL_SECONDS)
        except checks.Failed as error:
            raise checks.Failed("\n".join([str(error), *(server.log_tail() for server in self.servers.values())])) from None
