"""The TLS connections of a cluster fail independently. Dask's own do not with a recent OpenSSL, such as 3.6."""

import socket
import ssl
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress

import pytest

from gossamer.mesh.integrations.dask.certificate import new_credentials

pytestmark = pytest.mark.posix


@contextmanager
def connection():
    pytest.importorskip("distributed")
    from gossamer.mesh.integrations.dask.workers import ClusterSecurity

    security = ClusterSecurity(**new_credentials().security_options())
    listening = security.get_listen_args("scheduler")["ssl_context"]
    connecting = security.get_connection_args("worker")["ssl_context"]
    one, other = socket.socketpair()
    with ThreadPoolExecutor(1) as thread:
        accepted = thread.submit(listening.wrap_socket, one, server_side=True)
        with connecting.wrap_socket(other) as client, accepted.result() as server:
            yield client, server


@pytest.mark.parametrize("side", [0, 1])
@pytest.mark.parametrize("is_read", [False, True])
def test_a_broken_connection_does_not_fail_an_idle_one(side, is_read):
    with connection() as (_, idle), connection() as ends:  # a client is not idle: it has session tickets to read
        ends[side].send(b"unread")
        ends[1 - side].close()
        with suppress(OSError):
            if is_read:
                ends[side].recv_into(bytearray(1))
            else:
                ends[side].send(b"lost")
        idle.setblocking(False)
        with pytest.raises(ssl.SSLWantReadError):
            idle.recv(1)
