"""Two instances of Vault share their data and a lock through the store, and the second takes over from the first."""

import contextlib
import json
import os

import certified
import clusters
import programs
import pytest
from nodes import Node

import faults
import paths

FIRST_PORT = 8200
# Vault takes nothing below this. It is the time for which a killed instance keeps the lock.
LOCK_TIMEOUT = "5s"


class Vault(Node):
    def __init__(self, number, directory, storage):
        self.url = f"http://127.0.0.1:{FIRST_PORT + 10 * number}"
        config = directory / f"vault{number}.json"
        config.write_text(json.dumps({
            "storage": {"etcd": storage | {"ha_enabled": "true", "lock_timeout": LOCK_TIMEOUT}},
            "listener": {"tcp": {"address": self.url.removeprefix("http://"), "tls_disable": True}},
            "api_addr": self.url, "disable_mlock": True,
        }))
        super().__init__([str(paths.PROGRAMS / "vault"), "server", f"-config={config}"], config.with_suffix(".log"))

    def ask(self, path, body=None, token=""):
        assert self.is_running(), self.log_tail()
        return clusters.ask(f"{self.url}/v1/{path}", body, {"X-Vault-Token": token})

    def cli(self, *arguments, token=""):
        return programs.output(paths.PROGRAMS / "vault", *arguments, VAULT_ADDR=self.url, VAULT_TOKEN=token, VAULT_FORMAT="json")

    def is_active(self):
        return (self.ask("sys/leader") or {}).get("is_self")


def sign_in(store, directory):
    """On VaultDB, with a certificate that allows only Vault's own keys."""
    files = [store.certificates.file(name) for name in ("ca.pem", "client.pem", "client.key")]
    if isinstance(store, certified.VaultDb):
        token = programs.output(paths.VAULTDB, "token", "admin", os.path.join(store.directory, "node0")).strip()
        programs.output(
            paths.VAULTDB, "token", "create", "vault", "--write", "/vault/", "--certificate", directory,
            VAULTDB_TOKEN=token, VAULTDB_TLS_CA=files[0], VAULTDB_ENDPOINTS=store.address(0, store.http_port),
        )
        files = [str(directory / name) for name in ("ca.pem", "cert.pem", "key.pem")]
    return dict(zip(("tls_ca_file", "tls_cert_file", "tls_key_file"), files, strict=True))


@pytest.fixture
def instances(store, tmp_path):
    storage = {"address": store.etcd_urls(), **sign_in(store, tmp_path / "client")}
    with contextlib.ExitStack() as running:
        started = []
        for number in range(2):
            started.append(running.enter_context(Vault(number, tmp_path, storage)))
        yield started
        print(*(instance.log_tail() for instance in started), sep="\n")


def test_the_standby_takes_over_with_the_secrets(store, instances):
    first, second = instances
    for instance in instances:
        programs.wait_until("Vault listens", lambda instance=instance: instance.ask("sys/seal-status"))
    keys = json.loads(first.cli("operator", "init", "-key-shares=1", "-key-threshold=1"))
    [key], token = keys["unseal_keys_b64"], keys["root_token"]
    first.cli("operator", "unseal", key)
    programs.wait_until("the first instance is active", first.is_active)
    second.cli("operator", "unseal", key)
    programs.wait_until("the second one follows it", lambda: (second.ask("sys/leader") or {}).get("leader_address") == first.url)
    assert not second.is_active()
    first.cli("secrets", "enable", "kv", token=token)
    first.cli("write", "kv/color", "value=blue", token=token)

    first.kill()
    with faults.killed(store, store.wait_leader()):
        programs.wait_until("the second instance is active", second.is_active)
        assert programs.wait_until("it reads", lambda: second.ask("kv/color", token=token))["data"] == {"value": "blue"}
        second.cli("write", "kv/color", "value=green", token=token)
        assert json.loads(second.cli("read", "kv/color", token=token))["data"] == {"value": "green"}
