"""A host runs an ordinary program, with its own start, globals, clocks, signals and exit."""

import asyncio
import atexit
import logging
import os
import signal
import sys
import threading
import time
from pathlib import Path

import pytest

from gossamer import Agent, Client, Node, TaskContext
from gossamer.sim import Nemesis, NodeFailed, NotReached, World, converged, draw_plan

SECRET = "the secret of this test"


async def forever():
    await asyncio.Event().wait()


def test_main_runs_at_each_start_and_a_crash_runs_no_finally():
    seen = []

    async def main():
        seen.append("start")
        try:
            await forever()
        finally:
            seen.append("finally")

    with World() as world:
        shop = world.host("shop", main)
        shop.crash()
        shop.restart()
        assert seen == ["start", "start"]
        shop.stop()
        assert seen == ["start", "start", "finally"]
        assert shop.exit_code == -signal.SIGINT


async def count_async():
    async with Node(secret=SECRET, data="state") as node:
        node.counter("starts").increment()
        await forever()


def count_blocking():
    with Node(secret=SECRET, data="state") as node:
        with node.space().transaction():
            node.counter("starts").increment()
        time.sleep(1e6)


@pytest.mark.parametrize("main", [count_async, count_blocking])
def test_its_own_node_has_the_network_and_the_disk_of_the_machine(main, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    threads = threading.active_count()
    with World(3) as world:
        a, b = world.host("a", main), world.host("b", main)
        world.host("without a node")
        world.run_until(lambda: a.node.counter("starts").value == 2)
        world.run_for(1)
        a.crash()
        b.stop()
        a.restart()
        world.run_until(lambda: a.node.counter("starts").value == 3)
        b.restart()
        world.run_for(1)
        world.run_until(converged, within=30)
        assert (b.node.name, b.node.counter("starts").value) == ("b", 4)
    assert not [*tmp_path.iterdir()]
    assert threading.active_count() <= threads


def test_blocking_clients_run_a_plain_task():
    results = []

    async def server():
        agent = Agent("shop")

        @agent.task("order")
        def order(ctx: TaskContext, item: str) -> str:
            ctx.step("wait", time.sleep, 5)
            return ctx.once("pay", str.upper, item)

        async with Node(secret=SECRET, data="state") as node:
            node.add(agent)
            await forever()

    def script():
        with Client(join="server:17470", secret=SECRET) as client:
            results.append(client.submit("order", {"item": sys.argv[1]}).result())

    with World() as world:
        world.host("server", server)
        scripts = [world.host(item, script, args=[item]) for item in ("tea", "milk")]
        world.run_until(lambda: not any(host.alive for host in scripts), within=30)
        assert sorted(results) == ["MILK", "TEA"]
        assert world.now > 5


@pytest.mark.parametrize("main", ["hosted_app:main", "hosted_app", "hosted_app.py"])
def test_each_process_has_its_own_globals(main, tmp_path, monkeypatch):
    (tmp_path / "hosted_state.py").write_text("count = 0")
    (tmp_path / "hosted_seen.py").write_text("seen = []")
    (tmp_path / "hosted_app.py").write_text("""
import os, sys, time
def main():
    while True:
        import hosted_seen, hosted_state
        hosted_state.count += 1
        hosted_seen.seen.append((os.environ["ROLE"], *sys.argv[1:], hosted_state.count))
        time.sleep(1)
if __name__ == "__main__":
    main()
""")
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    state = __import__("hosted_state")
    with World() as world:
        a, _ = (world.host(name, main, environ={"ROLE": name}, share=["hosted_seen"]) for name in "ab")
        world.run_for(1.5)
        a.kill()
        a.restart(args=["again"])
    assert sys.modules.pop("hosted_state") is state
    seen = sys.modules.pop("hosted_seen").seen
    assert set(seen) == {("a", 1), ("b", 1), ("a", 2), ("b", 2), ("a", "again", 1)}
    assert state.count == 0
    assert "hosted_app" not in sys.modules
    assert "ROLE" not in os.environ


def test_each_machine_has_a_monotonic_clock_that_a_power_cut_resets():
    async def read():
        assert time.monotonic() == asyncio.get_running_loop().time() == await asyncio.sleep(0, time.perf_counter())
        return time.monotonic()

    with World() as world:
        a, b = world.host("a"), world.host("b")
        first = world.run_in(a, read())
        assert abs(first - world.run_in(b, read())) > 1
        a.kill().remove()
        assert 0 <= world.run_in(a, read()) - first < 1
        a.crash().remove()
        assert world.run_in(a, read()) < first


@pytest.mark.posix
def test_signals_reach_handlers_of_both_kinds_and_not_the_real_process():
    seen = []
    real = signal.getsignal(signal.SIGHUP)

    async def main():
        stop = asyncio.Event()
        atexit.register(seen.append, "atexit")
        signal.signal(signal.SIGHUP, lambda *_: seen.append("reload"))
        asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, stop.set)
        await stop.wait()
        threading.Timer(3, seen.append, ["thread"]).start()

    with World() as world:
        shop = world.host("shop", main)
        shop.signal(signal.SIGHUP)
        shop.stop()
        assert (seen, shop.exit_code) == (["reload", "thread", "atexit"], 0)
        shop.restart()
        shop.signal(signal.SIGUSR1)
        assert shop.exit_code == -signal.SIGUSR1
        assert signal.getsignal(signal.SIGHUP) is real


def test_a_program_that_ignores_its_stop_is_named():
    def main():
        signal.signal(signal.SIGTERM, lambda *_: None)
        threading.Event().wait()

    with pytest.raises(NotReached, match=r"shop .*90 s.*SIGTERM"), World() as world:
        world.host("shop", main).stop()


async def fail():
    raise LookupError("planted")


async def fails_in_a_task():
    task = asyncio.create_task(fail())  # noqa: F841, RUF006
    await forever()


async def fails_in_a_callback():
    asyncio.get_running_loop().call_later(1, {}.pop, "planted")
    await forever()


def fails_in_a_thread():
    threading.Thread(target={}.pop, args=["planted"]).start()


async def logs_an_assertion():
    logging.getLogger("web").error("a handler failed", exc_info=AssertionError("planted"))
    await forever()


def exits():
    sys.exit("planted")


@pytest.mark.parametrize(
    "main", [fail, fails_in_a_task, fails_in_a_callback, fails_in_a_thread, logs_an_assertion, exits]
)
def test_an_error_of_the_program_fails_the_run_also_if_it_crashes_later(main):
    with pytest.raises(NodeFailed, match="planted"), World() as world:
        shop = world.host("shop", main)
        world.run_for(5)
        shop.crash()


@pytest.mark.parametrize("main", [lambda: None, sys.exit, lambda: os._exit(0)])
def test_an_exit_ends_only_its_own_process(main):
    with World() as world:
        script, other = world.host("script", main), world.host("other")
        world.run_for(1)
        assert (script.exit_code, script.alive, other.alive) == (0, False, True)
        with pytest.raises(NotReached, match=r"script.*ended"):
            world.run_in(script, forever())


def test_cancelling_all_tasks_spares_other_machines():
    async def cancel_all():
        for task in asyncio.all_tasks() - {asyncio.current_task()}:
            task.cancel()

    with World() as world:
        a, b = world.spawn(2)
        others = [world.start(forever()), world.start_in(b, forever()), world.start_in(world.host("c"), forever())]
        own = world.start_in(a, forever())
        world.run_in(a, cancel_all())
        world.run_for(1)
        assert own.cancelled()
        assert not any(task.done() for task in others)


@pytest.mark.parametrize(
    ("main", "text"),
    [("absent:main", "no module 'absent'"), (Path("absent.py"), "no script absent.py"), ("a/b:c", "invalid program")],
)
def test_a_program_that_is_not_found_is_refused(main, text):
    with World() as world, pytest.raises(ValueError, match=text):
        world.host("shop", main)


def test_a_host_joins_with_an_invitation_of_the_world():
    async def main():
        async with Node(invite=os.environ["INVITE"], data="state") as node:
            await node.wait_for_members(2)

    with World(invited=True) as world:
        world.spawn(1)
        shop = world.host("shop", main, environ={"INVITE": world.invite("shop")})
        world.run_until(lambda: shop.exit_code == 0, within=30)


def test_run_in_ends_when_its_machine_crashes():
    with World() as world:
        shop = world.host("shop")
        world.loop.call_later(3, shop.crash)
        with pytest.raises(NotReached, match="shop/1 has crashed"):
            world.run_in(shop, forever())
        assert world.now == 3


def test_a_nemesis_in_a_coroutine_names_the_remedy():
    async def story():
        Nemesis(world, draw_plan(world, 5)).run(5)

    with World() as world, pytest.raises(RuntimeError, match=r"scenario.*`def`"):
        world.host("shop")
        world.run(story())
