"""The client under gevent and gunicorn. Needs both packages, and the variables of test_vaultdb.py."""

import unittest

from test_processes import run_program


class Gevent(unittest.TestCase):
    def test_a_connection_from_before_the_patches_blocks_only_its_greenlet(self) -> None:
        run_program("""
            db = vaultdb.Client()
            early = db.watch("patched/")
            db.get("absent")
            import gevent.monkey
            gevent.monkey.patch_all()
            watches = [early, db.watch("patched/")]
            streams = [watch._changes._answer.stream for watch in watches]
            readers = [gevent.spawn(next, watch) for watch in watches]
            gevent.sleep(0)
            db.put("patched/a", "1")
            assert [reader.get().value for reader in readers] == [b"1", b"1"]
            # A read that blocks all greenlets ends only with its timeout, which costs the stream.
            assert streams == [watch._changes._answer.stream for watch in watches]
        """)

    def test_real_threads_share_a_client_with_greenlets(self) -> None:
        run_program("""
            import gevent.monkey, threading
            gevent.monkey.patch_all(thread=False, select=False)
            db = vaultdb.Client()
            for count in (1, 3):
                assert db.incr("real threads") == count
                thread = threading.Thread(target=db.incr, args=["real threads"])
                thread.start()
                thread.join()
            with db.watch("resumed by a thread") as changes:
                changes._changes.disconnect()
                db.put("resumed by a thread", "1")
                assert next(changes).value == b"1"
                gevent.spawn_later(0.1, db.put, "resumed by a thread", "2")
                assert next(changes).value == b"2"
        """)

    def test_the_renewals_that_survive_a_fork_stop_in_the_child(self) -> None:
        run_program("""
            import gevent.monkey
            gevent.monkey.patch_all()
            from unittest import mock
            from vaultdb import _leases
            _leases._RENEW_AT = 0.001

            db = vaultdb.Client()
            with db.lock("greenlets", ttl=600, wait=0, holder="parent") as lock:
                waiter = gevent.spawn(lock.lost.wait)
                gevent.sleep(0)
                if not fork():
                    # With newer Pythons, gevent prints this error for any thread that ends in a child.
                    gevent.get_hub().NOT_ERROR += (KeyError,)
                    with mock.patch.object(_leases, "keep_alive") as renewals:
                        assert waiter.get()
                    sys.exit(renewals.call_count)
                assert db.lock_holder("greenlets") == "parent"
        """)

    def test_a_greenlet_that_waits_for_the_loss_wakes_in_the_child(self) -> None:
        run_program("""
            import gevent.monkey
            gevent.monkey.patch_all()

            # No renewal is due during the test.
            with vaultdb.Client().lock("guarded", ttl=86400, wait=0) as lock:
                guard = gevent.spawn(lock.lost.wait)
                gevent.sleep(0)
                if not fork():
                    sys.exit(not guard.get(timeout=20))
                assert not guard.ready()
        """)


class Gunicorn(unittest.TestCase):
    def test_workers_come_and_go_while_their_master_keeps_its_lock(self) -> None:
        for worker_class in ("sync", "gevent"):
            with self.subTest(worker_class):
                output = run_program(GUNICORN, worker_class)
                self.assertEqual(output.splitlines(), ["worker: lost True, holder master"] * 3 + ["master: lost False, holder master"])


# Each worker ends after one request. The master has a thread that sends the requests, and then stops it.
GUNICORN = """
    import http.client, socket, threading
    from gunicorn.app.base import BaseApplication

    def state(role):
        return f"{role}: lost {lock.lost.is_set()}, holder {db.lock_holder('gunicorn')}"

    def application(_, respond):
        respond("200 OK", [])
        return [state("worker").encode()]

    class Server(BaseApplication):
        def load_config(self):
            settings = {"bind": f"fd://{listener.detach()}", "worker_class": sys.argv[1], "max_requests": 1, "control_socket_disable": True}
            for name, value in settings.items():
                self.cfg.set(name, value)

        def load(self):
            return application

    def visit():
        try:
            for _ in range(3):
                connection = http.client.HTTPConnection(*address, timeout=30)
                connection.request("GET", "/", headers={"Connection": "close"})
                os.write(1, connection.getresponse().read() + b"\\n")
            os.write(1, state("master").encode())
        finally:
            os.kill(os.getpid(), signal.SIGTERM)

    listener = socket.create_server(("127.0.0.1", 0))
    address = listener.getsockname()
    db = vaultdb.Client()
    with db.lock("gunicorn", ttl=600, wait=0, holder="master") as lock:
        threading.Thread(target=visit, daemon=True).start()
        Server().run()
"""
