"""Long work starts no full garbage collection, and the program's own come as before."""

import gc

import pytest

from gossamer import Node, NodeConfig
from gossamer.transport.runtime import switch_interval
from gossamer.transport.runtime.switch_interval import TUNING

USUAL = (100, 2, 3)

pytestmark = pytest.mark.skipif(not gc.get_threshold()[2], reason="this Python collects in increments")


@pytest.fixture
def full():
    """The full collections so far, in a program that has few objects."""
    seen, before = [], gc.get_threshold()

    def count(phase, info):
        if phase == "stop" and info["generation"] == 2:
            seen.append(info)

    gc.freeze()
    gc.collect()
    gc.set_threshold(*USUAL)
    gc.callbacks.append(count)
    yield seen
    gc.callbacks.remove(count)
    gc.set_threshold(*before)
    gc.unfreeze()


def objects(count):
    return [[] for _ in range(count)]


def test_none_starts_during_the_work_or_right_after_it_but_later(full):
    kept = [TUNING.run(lambda: objects(50_000)), objects(500)]
    assert not full
    kept.append(objects(5_000))
    assert full and gc.get_threshold() == USUAL


def test_small_work_puts_nothing_off_however_often_it_comes(full):
    kept = []
    for _ in range(100):
        kept += TUNING.run(lambda: objects(300)), objects(300)
        assert gc.get_threshold() == USUAL
    assert full


def test_large_work_without_end_puts_it_off_only_so_far(full, monkeypatch):
    monkeypatch.setattr(switch_interval, "YOUNG_MAX", 50)
    kept = [TUNING.run(lambda: objects(5_000)) for _ in range(3)]
    assert not full
    kept += [TUNING.run(lambda: objects(5_000)) for _ in range(3)]
    assert full


def test_a_threshold_that_the_program_sets_meanwhile_stays(full):
    TUNING.run(lambda: (objects(50_000), gc.set_threshold(500, 5, 7)))
    gc.collect()
    assert gc.get_threshold() == (500, 5, 7)


async def test_a_node_that_catches_up_with_much_starts_none(full):
    options = {"secret": "a secret of these two", "listen": "127.0.0.1:0", "discovery": False}
    options["config"] = NodeConfig(tune_interpreter=True)
    async with Node("one", **options) as one:
        space = one.space("main")
        for begin in range(0, 4000, 100):
            with space.transaction():
                for number in range(begin, begin + 100):
                    space.register(str(number)).set(bytes(100))
            await space.flush()
        async with Node("other", **options, bootstrap=one.addresses) as other:
            first, last = other.space("main").watch("0"), other.space("main").watch("3999")
            await anext(first)
            gc.freeze()
            gc.collect()
            full.clear()
            gc.set_threshold(100, 2, 10)
            await anext(last)
            assert not full
