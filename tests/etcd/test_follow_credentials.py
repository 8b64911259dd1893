"""`vaultdb follow start --with-credentials` lets the clients of the source work with the standby."""

import json
import pathlib

import checks

import following
import servers

SECRET = "zK3v9QxW7mB2tLr8NcY5hJd4FgS6pAe1UoXiVn0R"


class SharingSecret(servers.Secure):
    def command(self, node):
        pathlib.Path(self.directory, "cluster-secret").write_text(SECRET, encoding="utf-8")
        return super().command(node)


def cli(cluster, token, *arguments, **variables):
    sign_in = ["--tls-ca", cluster.authority(), *(["--token", token] if token else [])]
    return servers.run(servers.VAULTDB, *arguments, "--endpoints", cluster.endpoint(0), *sign_in, **variables)


def etcdctl(cluster, user, *arguments, **options):
    sign_in = ["--cacert", cluster.authority(), "--user", user]
    return servers.run(servers.ETCDCTL, "--endpoints", f"https://{cluster.etcd_endpoint(0)}", *sign_in, *arguments, **options)


def as_root(cluster, *arguments, **options):
    return etcdctl(cluster, f"root:{cluster.admin_token()}", *arguments, **options)


def succeeds(done):
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def fails(done, text):
    assert done.returncode != 0 and text in done.stderr, done.stdout + done.stderr


def starter(source, standby):
    def start(token, name, password, flags=("--with-credentials",)):
        access = ["--from", f"https://{source.etcd_endpoint(0)}", "--etcd-ca", source.authority(), "--etcd-user", name]
        return cli(standby, token, "follow", "start", *access, *flags, ETCDCTL_PASSWORD=password)

    return start


def test_clients_of_a_vaultdb_work_unchanged_and_revocations_arrive(tmp_path):
    with servers.vaultdb(SharingSecret) as source, servers.vaultdb(SharingSecret) as standby:
        tokens = {name: source.as_admin("token", "create", name, "--write-all") for name in ("app", "early", "late", "ops")}
        source.as_admin("token", "create", "reports", "--read-all", "--certificate", tmp_path / "reports")
        for command in ("role add app", "role grant-permission app readwrite a", "user add ada:pw", "user grant-role ada app"):
            succeeds(as_root(source, *command.split()))
        source.as_admin("role", "grant", "app", "--monitor")
        source.as_admin("token", "create", "prometheus", "--monitor")
        own = standby.as_admin("token", "create", "ops", "--admin")
        operator = standby.as_admin("token", "create", "operator", "--operator")
        link, reader = (source.as_admin("token", "create", *flags) for flags in (["link", "--admin"], ["r", "--read-all", "--operator"]))
        start = starter(source, standby)
        fails(start(operator, "link", link), "admin")
        fails(start(own, "r", reader), "admin token")
        assert succeeds(start(own, "link", link)).splitlines()[1].endswith("no room: ops")
        fails(start(operator, "link", link, flags=()), "--with-credentials")
        fails(cli(standby, own, "token", "revoke", "app"), "change them there")
        fails(as_root(standby, "role", "add", "x"), "change them there")

        # The standby remembers which tokens it has taken.
        standby.kill(0)
        following.restart(standby)
        source.as_admin("token", "revoke", "early")
        checks.wait_until("the revocation", servers.WAIT_SECONDS_MAX, lambda: "early" not in standby.as_admin("token", "list") or None)
        source.as_admin("token", "revoke", "late")
        standby.as_admin("follow", "promote")

        assert "prometheus: monitor;" in standby.as_admin("token", "list")
        assert standby.as_admin("role", "show", "app").endswith(", monitor")
        succeeds(etcdctl(standby, "ada:pw", "put", "a", "1"))
        fails(etcdctl(standby, "ada:pw", "put", "b", "1"), "permission denied")
        files = ["--client-cert", tmp_path / "reports/cert.pem", "--client-key", tmp_path / "reports/key.pem"]
        assert succeeds(cli(standby, None, "get", "a", *files)).strip() == "1"
        assert [name for name, token in tokens.items() if cli(standby, token, "get", "a").returncode == 0] == ["app"]
        succeeds(cli(standby, own, "token", "revoke", "app"))


def test_own_users_another_secret_and_a_lack_of_security_are_named(vaultdb):
    with servers.vaultdb(servers.Secure) as source, servers.vaultdb(servers.Secure) as standby:
        link, start = source.as_admin("token", "create", "link", "--admin"), starter(source, standby)
        succeeds(as_root(standby, "role", "add", "own"))
        fails(start(standby.admin_token(), "link", link), "users or roles of its own")
        succeeds(as_root(standby, "role", "delete", "own"))
        assert "the cluster secret" in succeeds(start(standby.admin_token(), "link", link))
        assert "no security" in following.follow(vaultdb, "start", "--with-credentials", "--from", "http://127.0.0.1:1", code=1)


def test_users_and_roles_of_an_etcd_are_taken_and_their_passwords_are_set_here(etcd):
    def at_etcd(command):
        servers.output(servers.ETCDCTL, "--endpoints", servers.url(etcd), "--user", "root:pw", *command.split())

    long_name = "x" * 129
    for command in ("user add root:pw", "user add ada:pw", "user add bob:pw", f"user add {long_name}:pw", "role add app",
                    "role grant-permission app readwrite app/ --prefix", "user grant-role ada app", "auth enable"):
        at_etcd(command)
    with servers.vaultdb(servers.Secure) as standby:
        flags = ["--with-credentials", "--from", servers.url(etcd), "--etcd-user", "root"]
        lines = succeeds(cli(standby, standby.admin_token(), "follow", "start", *flags, ETCDCTL_PASSWORD="pw")).splitlines()
        assert "limits" in lines[1] and lines[2].endswith(": ada, bob, root"), lines
        succeeds(as_root(standby, "user", "passwd", "ada", "--interactive=false", stdin="new\n"))
        at_etcd("user delete bob")

        def lacks_only_root():
            status = json.loads(standby.as_admin("follow", "status", "--output", "json"))
            return status["credentials"]["missing"][1].endswith(": root") or None

        checks.wait_until("the next look at the source", servers.WAIT_SECONDS_MAX, lacks_only_root)
        standby.as_admin("follow", "promote")
        succeeds(etcdctl(standby, "ada:new", "put", "app/a", "1"))
        fails(etcdctl(standby, "ada:new", "put", "other", "1"), "permission denied")
