"""With ``tune_interpreter`` the switch interval is short while long work runs, and the program's own otherwise."""

import sys

import pytest

from gossamer.mesh.state.disk.memory import open_storage
from gossamer.transport.base import Thread
from gossamer.transport.offload import offloaded
from gossamer.transport.runtime.switch_interval import SWITCH_S, TUNING
from gossamer.transport.system_env import SystemEnv


@pytest.fixture(autouse=True)
def as_before():
    before = sys.getswitchinterval()
    yield
    sys.setswitchinterval(before)


@pytest.mark.parametrize("own", [0.005, 0.0071, 0.0001])
async def test_it_is_short_for_long_work_alone(own):
    sys.setswitchinterval(own)
    own, world = sys.getswitchinterval(), SystemEnv(open_storage, tune_interpreter=True)
    assert await offloaded(world, sys.getswitchinterval, Thread.LONG) == pytest.approx(min(own, SWITCH_S))
    with pytest.raises(ZeroDivisionError):
        await offloaded(world, lambda: 1 / 0, Thread.LONG)
    assert await offloaded(world, sys.getswitchinterval) == own
    await world.close()


def test_it_stays_short_until_the_last_work_ends():
    assert TUNING.run(lambda: TUNING.run(list) or sys.getswitchinterval()) == pytest.approx(SWITCH_S)


def test_what_the_program_sets_meanwhile_stays():
    TUNING.run(lambda: sys.setswitchinterval(0.02))
    assert sys.getswitchinterval() == pytest.approx(0.02)
