"""etcd's gate SetMemberLocalAddr. It ignores loopback addresses, so its test needs the network namespace of this suite."""

import socket

import programs
import pytest
from control_plane import ADDRESS
from nodes import Node

import paths


@pytest.mark.parametrize("flag, advertised, source", [
    ("--feature-gates=InitialCorruptCheck=true,SetMemberLocalAddr=true", ADDRESS, ADDRESS),
    ("--experimental-set-member-localaddr", ADDRESS, ADDRESS),
    ("--feature-gates=AllAlpha=true,SetMemberLocalAddr=false", ADDRESS, "127.0.0.1"),
    # Behind a NAT, the machine does not have the address that it advertises.
    ("--feature-gates=SetMemberLocalAddr=true", "192.0.2.200", "127.0.0.1"),
])
def test_a_member_calls_its_peers_from_the_address_that_it_advertises(tmp_path, flag, advertised, source):
    with socket.create_server(("127.0.0.1", 0)) as peer:
        peer.settimeout(programs.WAIT_SECONDS_MAX)
        own = f"http://{advertised}:2380"
        flags = [f"--initial-advertise-peer-urls={own}", f"--initial-cluster=default={own},peer=http://127.0.0.1:{peer.getsockname()[1]}"]
        member = Node([paths.VAULTDB, "etcd", flag, *flags], tmp_path / "member.log").start()
        try:
            connection, (caller, _) = peer.accept()
            connection.close()
        finally:
            member.kill()
    assert caller == source
