"""Who is not let in: nobody to the mesh, one line to its owner, and told not a byte of its state."""

from __future__ import annotations

import asyncio
import os
import subprocess
from pathlib import Path

import pytest

from gossamer.transport.handshake import Handshake
from gossamer.transport.identity import Identity
from gossamer.transport.opening import Refusal
from gossamer.transport.system_env import SystemEnv
from tests.lan.hostile.outsider import Stranger, knock, secret_mesh
from tests.lan.hostile.victim import refused, unmoved
from tests.lan.lan import ROOT, SECRET, Host, Loopback, bound, eventually


@pytest.mark.parametrize(
    ("secret", "mesh", "reason"),
    [("a-secret-that-is-not-theirs", None, "wrong-secret"), (None, None, "wrong-secret"),
     (SECRET, "another-mesh", "wrong-mesh")],
    ids=["wrong secret", "no secret", "other mesh"],
)  # fmt: skip
def test_an_outsider_is_nobody_and_one_line(
    shared: Loopback, tmp_path: Path, secret: str | None, mesh: str | None, reason: str
) -> None:
    """A whole ``gossamer up`` with the wrong word, dialling in: refused on both sides, told once, and it stays so."""
    victim = shared.hosts[0]
    told = len(refused(victim, reason))
    outsider = Host(shared, 7)
    outsider.data = tmp_path / "outsider"
    outsider.always = ("--mesh", mesh or shared.mesh, "--no-discovery", "--listen", "127.0.0.1:0", "--join",
                       victim.address)  # fmt: skip
    try:
        if secret is None:
            shared.secret_file, kept = Path("/nonexistent"), shared.secret_file
            outsider.always = ("--open", *outsider.always)
            start_open(outsider)
            shared.secret_file = kept
        else:
            outsider.start(secret=secret)
        eventually(lambda: refused(outsider, reason), 5.0)
        eventually(lambda: len(refused(victim, reason)) > told or (reason == "wrong-secret" and told), 5.0)
        for _ in range(20):  # it goes on trying, by the command and by itself
            assert set(outsider.states()) == {"h7"}
            assert "h7" not in victim.states()
            assert outsider.value("treasure") is None
        assert outsider.ask("dump")["clock"] == {}
        assert len(refused(outsider, reason)) == 1
        assert len(refused(victim, reason)) <= told + 1
    finally:
        outsider.leave()


def start_open(host: Host) -> None:
    """``gossamer up --open``: Host.start always gives a secret file, so the words are put together here."""
    host.starts += 1
    with host.output.open("wb") as out, (host.lan.folder / f"{host.name}.err").open("ab") as errors:
        host.process = subprocess.Popen(
            [*host.gossamer, "up", host.name, "--json", "--data", str(host.data), *host.always],
            stdin=subprocess.DEVNULL, stdout=out, stderr=errors, cwd=ROOT, start_new_session=True,
            env={**os.environ, "PYTHONPATH": str(ROOT),
                 "XDG_STATE_HOME": str(host.lan.folder / "state")},
        )  # fmt: skip
    host.ready()


@pytest.mark.slow
async def test_a_hundred_wrong_knocks_are_one_line(pair: Loopback, env: SystemEnv) -> None:
    """The same key again and again: counted, told once. And not a byte beyond the handshake is said to it."""
    victim = pair.hosts[0]
    mesh = secret_mesh(pair.mesh, "a-secret-that-is-not-theirs")
    identity = Identity(b"k" * 32)
    async with unmoved(pair):
        for _ in range(100):
            outcome = await knock(env, victim.address, identity, mesh)
            assert isinstance(outcome, Refusal)
            assert outcome.reason == "wrong-secret"
    await asyncio.to_thread(eventually, lambda: refused(victim, "wrong-secret"), 2.0)
    assert len(refused(victim, "wrong-secret")) == 1


@pytest.mark.slow
async def test_outsiders_with_many_names_are_a_few_lines(pair: Loopback, env: SystemEnv) -> None:
    """A key costs nothing, so a new key each time must not be a line each time."""
    victim = pair.hosts[0]
    mesh = secret_mesh(pair.mesh, "a-secret-that-is-not-theirs")
    async with unmoved(pair):
        for _ in range(60):
            outcome = await knock(env, victim.address, Identity(os.urandom(32)), mesh)
            assert isinstance(outcome, Refusal)
    assert 1 <= len([each for each in victim.events() if each["event"] == "refused"]) <= 16


async def test_not_a_byte_of_state_before_the_proof(shared: Loopback, env: SystemEnv) -> None:
    """Everything a stranger is told by a node whose secret it does not know: at most 1 KiB, and no value in it."""
    mesh = secret_mesh(shared.mesh, "guessed")
    stranger = await Stranger.dial(env, shared.hosts[0].address)
    handshake = Handshake(
        Identity(b"s" * 32), mesh, dialed=True, binding=stranger.conduit.binding, nonce=os.urandom(32),
        boot=os.urandom(16),
    )  # fmt: skip
    hello = handshake.open()
    assert hello is not None
    stranger.conduit.send(hello)
    await stranger.next(0)
    stranger.conduit.send(os.urandom(90))
    await asyncio.wait_for(stranger.ended, bound(5.0))
    said = b"".join(stranger.heard)
    assert len(said) < 1024
    assert b"treasure" not in said
    assert b"plain sight" not in said
