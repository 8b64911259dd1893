"""Runs PostgreSQL servers under Patroni, and records which of them accept writes."""

import concurrent.futures
import contextlib
import glob
import itertools
import os
import pathlib
import pwd
import shutil
import subprocess
import sys
import tempfile
import threading

import psycopg2
import yaml

import servers

PATRONI = "patroni[etcd3,psycopg2-binary]==4.1.6"
INSTALL_SECONDS_MAX = 300
WRITE_INTERVAL_SECONDS = 0.1
LOG_TAIL_LINES = 60
# PostgreSQL refuses to run as root.
ACCOUNT = {"user": "nobody", "group": pwd.getpwnam("nobody").pw_gid, "extra_groups": []} if os.geteuid() == 0 else {}
PATH = ":".join([*sorted(glob.glob("/usr/lib/postgresql/*/bin"), reverse=True), os.environ["PATH"]])


@contextlib.contextmanager
def temporary_home():
    with tempfile.TemporaryDirectory(prefix="vaultdb-test.", dir=servers.DATA_ROOT) as directory:
        if ACCOUNT:
            shutil.chown(directory, ACCOUNT["user"])
        install_patroni(pathlib.Path(directory))
        yield pathlib.Path(directory)


def install_patroni(home):
    """The owner of the databases may be unable to read this user's Python and caches, so Patroni gets the system's Python."""
    system_python = shutil.which("python3", path=os.defpath)
    subprocess.run([system_python, "-m", "venv", "--without-pip", home / "patroni"], check=True, timeout=INSTALL_SECONDS_MAX)
    pip = [sys.executable, "-m", "pip", "--python", home / "patroni/bin/python", "--disable-pip-version-check"]
    subprocess.run([*pip, "install", "--quiet", PATRONI], check=True, timeout=INSTALL_SECONDS_MAX, umask=0o022)


def as_owner(home):
    """Options for a subprocess. It inherits no variables that would configure Patroni or PostgreSQL."""
    return ACCOUNT | {"shell": True, "cwd": home, "env": {"HOME": str(home), "PATH": f"{home}/patroni/bin:{PATH}", "LANG": "C.UTF-8"}}


def output(home, command):
    return subprocess.check_output(command, text=True, timeout=servers.WAIT_SECONDS_MAX, **as_owner(home))


class Database:
    def __init__(self, home, command):
        self.home, self.command = home, command
        self.config = yaml.safe_load((home / command.split()[-1]).read_text())
        self.log = home / f"{self}.log"
        self.start()

    def __repr__(self):
        return self.config["name"]

    def start(self):
        with self.log.open("ab") as log:
            self.patroni = subprocess.Popen(f"exec {self.command}", stdout=log, stderr=log, **as_owner(self.home))

    def kill(self):
        """Patroni first, so that it cannot give up its lease. After SIGKILL, PostgreSQL would leave shared memory behind."""
        self.patroni.kill()
        self.patroni.wait()
        output(self.home, f"pg_ctl stop --mode immediate --pgdata {self.config['postgresql']['data_dir']} 2>&1 || true")

    def close(self):
        print(f"--- {self}", *self.log.read_text().splitlines()[-LOG_TAIL_LINES:], sep="\n")
        self.patroni.terminate()
        try:
            self.patroni.wait(servers.WAIT_SECONDS_MAX)
        finally:
            self.kill()

    @contextlib.contextmanager
    def cursor(self):
        host, port = self.config["postgresql"]["listen"].split(":")
        user = self.config["postgresql"]["authentication"]["superuser"]
        connection = psycopg2.connect(
            host=host, port=port, dbname="postgres", user=user["username"], password=user["password"],
            connect_timeout=servers.WAIT_SECONDS_MAX,
        )
        with contextlib.closing(connection):
            connection.autocommit = True
            yield connection.cursor()

    def replicas(self):
        with self.cursor() as cursor:
            cursor.execute("SELECT FROM pg_stat_replication WHERE state = 'streaming' AND replay_lsn IS NOT NULL")
            return cursor.rowcount

    def peer_addresses(self):
        """One for each connection of Patroni."""
        sockets = output(self.home, "ss --tcp --numeric --processes state established").splitlines()
        return [line.split()[3] for line in sockets if f"pid={self.patroni.pid}," in line]


class Writers:
    """Keeps trying to write to every database."""

    def __init__(self, databases):
        # The database of each write that succeeded, and of each attempt that failed.
        self.accepted, self.refused = [], []
        self.stopped = threading.Event()
        self.pool = concurrent.futures.ThreadPoolExecutor(len(databases))
        self.results = self.pool.map(self.keep_connecting, databases)

    def keep_connecting(self, database):
        while not self.stopped.wait(WRITE_INTERVAL_SECONDS):
            try:
                with database.cursor() as cursor:
                    self.keep_writing(database, cursor)
            except psycopg2.DatabaseError:
                self.refused.append(database)

    def keep_writing(self, database, cursor):
        # Otherwise refused writes would fill the log.
        cursor.execute("SET log_min_messages = fatal")
        while not self.stopped.wait(WRITE_INTERVAL_SECONDS):
            try:
                cursor.execute("CREATE TABLE IF NOT EXISTS writes (); INSERT INTO writes DEFAULT VALUES")
                self.accepted.append(database)
            except psycopg2.errors.ReadOnlySqlTransaction:
                self.refused.append(database)

    def leaders(self):
        """In the order in which they were writable. Two that are writable at the same time alternate."""
        return [database for database, _ in itertools.groupby(self.accepted)]

    def close(self):
        self.stopped.set()
        self.pool.shutdown()
        # Raises the errors of the threads.
        list(self.results)
