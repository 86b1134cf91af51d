"""A new node searches until mDNS has had its round, since a desktop's firewall admits nothing else."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from gossamer import NotConfirmed
from gossamer.sim import World


async def sell(node):
    await node.space().ready()
    price = node.register("price").value
    node.counter("runs").increment()
    await node.space().confirm("all", timeout=20)
    return price


@given(
    seed=st.integers(0, 2**32),
    firewalled=st.sampled_from([["first", "second"], ["server"]]),
    pauses_s=st.tuples(st.floats(0, 3), st.floats(0, 1.2)),
    delay_s=st.floats(0, 0.2),
)
@settings(max_examples=25, deadline=None)
def test_a_script_never_takes_itself_for_the_mesh(seed, firewalled, pauses_s, delay_s):
    """The server may have just started, or just answered the first script, and must then wait with its answer."""
    with World(seed=seed) as world:
        world.firewall(firewalled)
        world.latency(0.001, least=delay_s)
        (server,) = world.spawn(names=["server"])
        server.node.register("price").set(5)
        for name, pause_s in zip(("first", "second"), pauses_s, strict=True):
            world.run_for(pause_s)
            (script,) = world.spawn(names=[name], data=None)
            assert world.run_in(script, sell(script.node)) == 5
            script.stop()
        assert server.node.counter("runs").value == 2


@pytest.mark.parametrize("seed", range(5))
def test_a_script_whose_first_two_questions_are_lost_gets_the_answer_to_its_third(seed):
    with World(seed=seed) as world:
        world.firewall("server")
        (server,) = world.spawn(names=["server"])
        server.node.register("price").set(5)
        world.run_for(20)
        with world.partition(["script"], ["server"]):
            (script,) = world.spawn(names=["script"], data=None)
            sale = world.start_in(script, sell(script.node))
            world.run_for(0.45)
        world.run_until(sale.done)
        assert sale.result() == 5


def test_a_script_that_cannot_connect_to_the_node_it_has_found_confirms_nothing():
    with World(seed=1) as world:
        world.firewall(["server", "script"])
        world.spawn(names=["server"])
        world.run_for(20)
        (script,) = world.spawn(names=["script"], data=None)
        for _ in range(8):  # for longer than the server's address is tried
            with pytest.raises(NotConfirmed, match="reaches no member"):
                world.run_in(script, sell(script.node))


def test_a_script_with_the_wrong_secret_is_warned_once(caplog):
    with World(seed=1) as world:
        world.spawn(1, secret="the secret of a shop")
        world.run_for(20)
        (script,) = world.spawn(1, data=None, secret="the secret of a ship")
        world.run_in(script, script.node.space().ready())
        script.stop()
        world.run_for(5)
    assert caplog.text.count("the same mesh name and another secret") == 1


def test_a_lone_node_searches_for_one_second():
    """Programs have timeouts that rely on it."""
    with World(seed=1) as world:
        (lone,) = world.spawn(1, data=None)
        began = world.now
        world.run_in(lone, lone.node.space().ready(timeout=1))
        assert world.now - began <= 1.01
