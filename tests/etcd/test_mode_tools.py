"""In etcd's place, VAULTDB_HADDR gives the commands and the dashboard, and the continuous backup restores a whole cluster."""

import base64
import json
import re
import shutil

import programs

import servers
from launcher import CLIENT, EXISTING, HTTP, METRICS, PEER, Launcher, host


def vaultdb(site, line, certificate="root", port=HTTP):
    tls = {"TLS_CA": "ca.pem", "CLIENT_CERT": f"{certificate}.pem", "CLIENT_KEY": f"{certificate}.key"} if site.scheme == "https" else {}
    variables = {f"VAULTDB_{name}": value for name, value in (tls | {"ENDPOINTS": site.url(0, port)}).items()}
    return servers.run(servers.VAULTDB, *line.split(), cwd=site.home, **variables)


def must(site, line):
    return programs.succeeded(vaultdb(site, line))


def backup_metric(site, name):
    found = re.search(rf"^vaultdb_backup_{name} (.*)", site.request(0, "/metrics", port=METRICS)[1], re.M)
    return found and float(found[1])


def test_without_the_variable_the_commands_name_it(site):
    site.start_all([0])
    for port in (CLIENT, HTTP):
        assert "VAULTDB_HADDR" in vaultdb(site, "du --timeout 2s", port=port).stderr


def test_the_http_port_has_the_tls_and_the_users_of_the_strictest_url(site):
    site.use_tls()
    site.has_http = True
    site.start(0, site.cluster(0, 1, 2), f"--listen-client-urls=http://{host(3)}:{CLIENT},{site.url(0)}")
    site.start_all([1, 2], site.cluster(0, 1, 2))
    assert [site.request(0, "/v1/kv", port=HTTP, tls=tls)[0] for tls in (None, site.tls(""), site.tls("peer"))] == [400, 0, 200]
    site.enable_auth()
    for line in ["put app/a 1", "put app/a 2", "undo --prefix app/ --to 2 --yes", "history app/a", "du", "status", "backup save file"]:
        must(site, line)
    assert vaultdb(site, "get app/a", "ada").stdout.strip() == "1"
    for certificate, line in [("peer", "get app/a"), ("ada", "put b 1"), ("ada", "backup save x"), ("ada", "config set backup_to /x")]:
        assert "forbidden" in vaultdb(site, line, certificate).stderr
    assert "etcd mode" in vaultdb(site, "token create app --admin").stderr
    assert site.request(0, "/join", {"id": "x", "addr": "localhost:1"}, HTTP, site.tls())[0] == 409

    def reporting():
        view = json.loads(site.request(0, "/v1/cluster", port=HTTP, tls=site.tls())[1])
        return sum(member["status"] is not None for member in view["nodes"])

    site.wait_until("the dashboard has all members", lambda: reporting() == 3)


def test_every_member_knows_the_authors_of_both_ports_after_a_restart(site):
    site.use_tls()
    site.has_http = True
    site.start_all([0, 1], site.cluster(0, 1))
    programs.succeeded(site.run(1, "put app/a 1", "peer"))
    site.enable_auth()
    programs.succeeded(site.run(1, "put app/a 2", "ada"))
    assert site.request(0, "/key?ack=leader", {"app/a": "3"}, HTTP, site.tls())[0] == 202
    programs.succeeded(vaultdb(site, "incr app/a", "ada"))
    site.running[0].kill()
    site.start_all([0], site.cluster(0, 1))
    for command in ("log", "history app/a --authors"):
        assert re.findall(r"\[(.*)\]", must(site, command)) == ["user ada", "user root", "user ada", "certificate peer"]
    site.ctl(0, "put secret 4")
    assert vaultdb(site, "grep 4", "ada").stdout == "app/a = 4\n"


def test_users_sign_in_without_tls(site):
    site.has_http = True
    site.start_all([0], "--auto-compaction-retention=0s")
    assert "366d" in must(site, "config get history_retention")
    assert site.request(0, "/v1/kv", port=HTTP, Host="rebound.example.org")[0] == 421
    site.enable_auth()
    (site.home / "password").write_text("horse")
    assert site.request(0, "/v1/kv", port=HTTP)[0] == 401
    must(site, "put app/a 1 --user ada --password-file password")


def test_an_archive_brings_back_the_keys_the_users_and_auth_enable(site):
    site.variables |= {"VAULTDB_BACKUP_TO": "./archive", "VAULTDB_BACKUP_CHANGES_INTERVAL": "200ms"}
    site.start_all([0, 1, 2], site.cluster(0, 1, 2))
    site.enable_auth()
    revision = site.json(0, "--user ada:horse put app/a 1")["header"]["revision"]
    site.wait_until("the upload", lambda: backup_metric(site, "revision") == revision and backup_metric(site, "age_seconds") == 0)
    for number in range(3):
        site.running[number].kill()
        shutil.rmtree(site.home / f"m{number}")
    site.variables["VAULTDB_RESTORE_FROM"] = "./archive"
    site.start_all([0, 1, 2], site.cluster(0, 1, 2))
    assert "user name is empty" in site.error(1, "get app/a")
    assert site.ctl(2, "--user ada:horse get app/a") == "app/a\n1\n"
    assert site.json(0, "--user ada:horse put app/a 2")["header"]["revision"] > revision + 10**6


def test_a_backup_without_its_users_is_restored_only_if_insecure(site: Launcher) -> None:
    site.use_tls()
    site.has_http = True
    site.start_all([0])
    site.enable_auth()
    must(site, "backup save keys.backup --without-credentials")
    site.variables["VAULTDB_RESTORE_FROM"] = "keys.backup"
    assert "VAULTDB_INSECURE" in site.refusal(1)
    site.variables["VAULTDB_INSECURE"] = "true"
    site.start_all([1])


def test_quotas_hold_on_every_member_and_return_with_the_archive(site):
    site.has_http = True
    site.variables |= {"VAULTDB_BACKUP_TO": "./archive", "VAULTDB_BACKUP_CHANGES_INTERVAL": "200ms"}
    site.start_all([0, 1, 2], site.cluster(0, 1, 2))
    revision = site.json(0, "put app/a 1")["header"]["revision"]
    site.wait_until("the upload", lambda: backup_metric(site, "revision") == revision)
    without_quota = set(site.home.glob("archive/*/full/*.backup"))
    must(site, "quota set app/ --keys 1 --bytes 1KiB")
    for number in range(3):
        assert site.ctl(number, "get app/a") == "app/a\n1\n"
        assert 'and 1 key for the prefix "app/"' in site.error(number, "put app/b 1")
    assert re.search(r" 1 +1  app/$", must(site, "du app/").strip())
    assert 'vaultdb_quota_used_bytes{prefix="app/"} 6' in site.request(1, "/metrics", port=HTTP)[1]
    site.wait_until("a full backup", lambda: set(site.home.glob("archive/*/full/*.backup")) > without_quota)
    for number in range(3):
        site.running[number].kill()
        shutil.rmtree(site.home / f"m{number}")
    site.variables["VAULTDB_RESTORE_FROM"] = "./archive"
    site.start_all([0, 1, 2], site.cluster(0, 1, 2))
    assert "quota" in site.error(2, "put app/b 1")
    must(site, "quota remove app/")
    assert "has no quota" in vaultdb(site, "quota remove app/").stderr
    site.ctl(2, "put app/b 1")


def test_top_names_the_callers_of_both_ports_on_all_members(site):
    site.use_tls()
    site.has_http = True
    site.start_all([0, 1], site.cluster(0, 1))
    site.enable_auth()
    must(site, "quota set app/ --keys 0")

    def refused():
        site.run(1, "put app/a 1", "ada")
        vaultdb(site, "put app/a 1")
        return {caller["name"] for caller in json.loads(must(site, "top --output json"))["callers"] if caller["refused_per_s"]}

    site.wait_until("both are reported", lambda: refused() == {"user ada", "user root"})


def test_top_tells_certificates_apart_without_authentication(site):
    site.use_tls()
    site.has_http = True
    site.start_all([0])

    def names_both():
        for certificate in ("peer", "ada"):
            programs.succeeded(site.run(0, "put a 1", certificate))
        return {"peer", "ada"} <= set(re.findall(r"certificate (\w+)", must(site, "top")))

    site.wait_until("top names both certificates", names_both)


def test_public_metrics_show_quotas_only_to_those_who_may_see_them(site):
    site.has_http = True
    site.start_all([0])
    must(site, "quota set app/ --keys 1")
    assert 'prefix="app/"' in site.request(0, "/metrics", port=HTTP)[1]
    site.enable_auth()
    status, page = site.request(0, "/metrics", port=HTTP)
    assert status == 200 and "app/" not in page


def test_a_first_member_restores_alone_but_gives_way_to_its_cluster(site):
    site.start_all([3])
    site.ctl(3, "put a saved")
    site.variables["VAULTDB_RESTORE_FROM"] = "saved.db"
    assert "cannot restore" in site.refusal(0)
    site.ctl(3, "snapshot save saved.db")
    site.start_all([0])
    for number in (1, 2):
        site.ctl(0, f"member add m{number} --peer-urls={site.url(number, PEER)}")
        site.start_all([number], site.cluster(0, number), EXISTING)
    assert site.ctl(2, "get a") == "a\nsaved\n"
    site.wait_for_voters(1, 2)
    site.stop(0, 1, 2)
    shutil.rmtree(site.home / "m0")
    site.start_all([0])
    site.start_all([1, 2])
    site.wait_until("m0 withdraws", lambda: "second cluster" in site.request(0, "/v3/kv/put", {"key": "YQ=="})[1])


def test_a_snapshot_has_the_large_values_that_were_left_out_of_its_sort(site):
    def put(number, version):
        value = bytes([version, number % 256]) * (number * 37 % 5_000)
        return {"request_put": {"key": base64.b64encode(b"%03d" % number).decode(), "value": base64.b64encode(value).decode()}}

    def all_keys(node):
        return json.loads(site.request(node, "/v3/kv/range", {"key": "AA==", "range_end": "AA=="})[1])["kvs"]

    site.start_all([3])
    # The keys of a revision are far apart, and some are written twice.
    for version, first in enumerate([*range(20), 3, 11]):
        assert site.request(3, "/v3/kv/txn", {"success": [put(number, version) for number in range(first, 800, 20)]})[0] == 200
    site.ctl(3, "snapshot save saved.db")
    site.variables["VAULTDB_RESTORE_FROM"] = "saved.db"
    site.start_all([0])
    restored = all_keys(0)
    assert len(restored) == 800 and restored == all_keys(3)


def test_a_failing_backup_shows_in_the_metrics_until_it_is_turned_off(site):
    site.variables |= {"VAULTDB_BACKUP_TO": "./archive", "VAULTDB_BACKUP_CHANGES_INTERVAL": "200ms"}
    site.start_all([0])
    site.wait_until("the first backup", lambda: backup_metric(site, "revision") == 1)
    (site.home / "archive").rename(site.home / "gone")
    (site.home / "archive").touch()
    site.ctl(0, "put a 1")
    site.wait_until("the backup ages", lambda: backup_metric(site, "age_seconds") > 2)
    site.stop(0)
    site.variables["VAULTDB_BACKUP_TO"] = "off"
    site.start_all([0])
    site.wait_until("the backup is off", lambda: backup_metric(site, "age_seconds") is None)
