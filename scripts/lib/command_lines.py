"""Builds the flags that name a node and its addresses, in native mode and in etcd mode."""

from collections.abc import Mapping, Sequence

EXISTING = "--initial-cluster-state=existing"


def native(name: str, http_address: str, raft_address: str) -> list[str]:
    return ["-id", name, "-haddr", http_address, "-raddr", raft_address]


def bootstrap(http_addresses: Sequence[str]) -> list[str]:
    """With these flags, all listed nodes form a cluster together."""
    return ["--bootstrap-expect", str(len(http_addresses)), "--peers", ",".join(http_addresses)]


def etcd(name: str, data_dir: object, client_url: str, peer_url: str, advertised_peer_url: str | None = None) -> list[str]:
    """etcd and `vaultdb etcd` take the same flags."""
    return [
        f"--name={name}",
        f"--data-dir={data_dir}",
        f"--listen-client-urls={client_url}",
        f"--advertise-client-urls={client_url}",
        f"--listen-peer-urls={peer_url}",
        f"--initial-advertise-peer-urls={advertised_peer_url or peer_url}",
    ]


def initial_cluster(peer_urls: Mapping[str, str]) -> str:
    """`peer_urls` has the URL of each member by its name."""
    return "--initial-cluster=" + ",".join(f"{name}={url}" for name, url in peer_urls.items())


def etcd_tls(certificate: str, key: str, authority: str) -> list[str]:
    """With these flags, clients and peers need a certificate from `authority`."""
    values = {"cert-file": certificate, "key-file": key, "trusted-ca-file": authority, "client-cert-auth": "true"}
    return [f"--{side}{name}={value}" for side in ("", "peer-") for name, value in values.items()]
