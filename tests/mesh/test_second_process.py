"""A process is refused as a clone only if the first process with its key has answered after its handshake."""

from types import SimpleNamespace

import pytest

from gossamer.mesh.core.second_process import PROBE_NS, SecondProcesses
from gossamer.transport.handshake import Proven
from gossamer.transport.identity import NodeId
from tests.fake_env import FakeEnv

PEER = NodeId(bytes(32))


@pytest.mark.parametrize("has_restarted", [True, False])
def test_a_late_answer_to_an_earlier_probe_refuses_no_restarted_process(has_restarted):
    env = FakeEnv()
    probes = []
    verdicts = {}
    links = {PEER: SimpleNamespace(boot=b"first")}
    checks = SecondProcesses(env, b"own", {}, links, send=lambda _, probe: probes.append(probe), post=None)
    for boot in (b"earlier", b"latest"):
        checks.check(Proven(PEER, boot, False, 1), lambda is_in_use, boot=boot: verdicts.update({boot: is_in_use}))
    checks.on_ack(PEER, probes[0].number)
    env.run_for(0.1)
    if not has_restarted:
        checks.on_ack(PEER, probes[1].number)
    env.run_for(PROBE_NS / 1e9)
    assert verdicts == {b"earlier": True, b"latest": not has_restarted}
