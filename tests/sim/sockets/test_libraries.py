"""Libraries run unchanged on simulated sockets, and one seed gives one trace."""

import asyncio
import os
import ssl
import subprocess
import sys
from contextlib import nullcontext
from datetime import UTC, datetime, timedelta

import httpx
import pytest

from gossamer.sim import World
from tests.sim.sockets import apps


@pytest.mark.parametrize("version", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3])
def test_the_random_bytes_of_tls_do_not_reach_the_trace(version):
    assert len({apps.through_faults("streams", version, 2) for _ in range(4)}) == 1


@pytest.mark.slow
def test_libraries_pass_through_faults_alike_in_two_processes():
    environment = {**os.environ, "PYTHONHASHSEED": "77"}
    other = subprocess.run(
        [sys.executable, "-m", apps.__name__], env=environment, capture_output=True, text=True, check=False
    )
    assert (other.stdout.split(), other.stderr) == (apps.all_traces(), "")


def test_certificates_are_checked():
    server_tls, client_tls = apps.contexts()
    with World(1) as world:
        world.host("impostor", lambda: apps.serve_aiohttp(server_tls))
        world.run_for(1)
        with pytest.raises(ssl.SSLCertVerificationError, match="not valid for 'impostor'"):
            world.run(asyncio.open_connection("impostor", 80, ssl=client_tls))


@pytest.mark.parametrize("made", ["before the world", "in the world", "long ago"])
def test_a_certificate_is_valid_by_the_real_or_the_simulated_clock(made):
    dates = {"before the world": datetime.now(UTC), "long ago": datetime(2020, 1, 1, tzinfo=UTC)}
    with World(1) as world:
        date = dates.get(made, datetime.now(UTC))
        server_tls, client_tls = apps.contexts(not_before=date, not_after=date + timedelta(days=1))
        world.host("server", lambda: apps.serve_aiohttp(server_tls))
        with pytest.raises(httpx.ConnectError, match="has expired") if made == "long ago" else nullcontext():
            world.run(apps.ask_httpx(client_tls))


def test_a_pool_drops_the_connection_of_a_killed_server():
    with World(1) as world:
        server = world.host("server", lambda: apps.serve_aiohttp(None))
        client = httpx.AsyncClient(verify=False, trust_env=False)
        for _ in range(2):
            world.run_for(1)
            assert world.run(client.post("http://server/echo", content=b"tea")).content == b"tea"
            server.kill()
            server.restart()
