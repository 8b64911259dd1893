"""The commands in docs/etcd/compatibility.md and the imports in docs/etcd/migration.md print what the pages say, with other addresses."""

import shutil

import clusters
import pages

import servers

MOVE = pages.sections(servers.PAGE.with_name("migration.md"))
# tests/kubernetes/test_move.py runs the other sections of that page.
SECTIONS = pages.sections(servers.PAGE) | {title: MOVE[title] for title in ("Import keys", "From a snapshot")}


def walk(title, home, addresses, ready_url=""):
    servers.run_examples(SECTIONS[title], addresses, home, ready_url)


def test_every_section_with_commands_has_a_test():
    assert set(SECTIONS) == {"Open the port", "Sign in", "Import keys", "From a snapshot"}


def test_open_the_port(tmp_path, monkeypatch):
    node = clusters.VaultDbAsEtcd(None, 1, None, shift=next(servers.SHIFTS))
    monkeypatch.setenv("VAULTDB_HADDR", node.endpoint(0))
    monkeypatch.setenv("VAULTDB_RADDR", f"localhost:{node.peer_port}")
    walk("Open the port", tmp_path, {"localhost:2379": node.etcd_endpoint(0), "localhost:11000": node.endpoint(0)}, node.url(0, "/readyz"))


def test_sign_in(tmp_path):
    with servers.vaultdb(servers.Secure) as node:
        shutil.copy(node.authority(), tmp_path)
        (tmp_path / "app-token").write_text(node.as_admin("token", "create", "app", "--write", "app/"))
        walk("Sign in", tmp_path, {"10.0.0.1:2379": node.etcd_endpoint(0)})


def test_move_from_a_running_etcd(tmp_path, etcd, vaultdb):
    walk("Import keys", tmp_path, prepare_move(etcd, vaultdb))


def test_move_from_a_snapshot(tmp_path, etcd, vaultdb):
    walk("From a snapshot", tmp_path, prepare_move(etcd, vaultdb))


def prepare_move(etcd, vaultdb):
    for key in ("app/color", "app/size", "other"):
        servers.output(servers.ETCDCTL, "--endpoints", servers.url(etcd), "put", key, "1")
    return {"10.0.0.9:2379": etcd.endpoint(0), "localhost:11000": vaultdb.endpoint(0)}
