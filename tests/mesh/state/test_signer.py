"""When changes are signed."""

from itertools import pairwise
from types import SimpleNamespace
from unittest.mock import patch

from hypothesis import given
from hypothesis import strategies as st

from gossamer.mesh.base.state_config import StateConfig
from gossamer.mesh.state.replica.writing import signer
from gossamer.mesh.state.replica.writing.signer import FrameBatcher
from tests.mesh.messaging.test_publisher import FakeEnv


def signed(pauses_us, **settings):
    """Write once after each pause. Return the time of each frame, and the delay of each change, in ns."""
    env = FakeEnv(1)
    frames = []
    delays = []

    def close():
        items, *_ = sealer.take()
        frames.append(env.mono())
        delays.extend(env.mono() - int(item) for item in items)

    sealer = FrameBatcher(env, SimpleNamespace(is_behind=False), StateConfig(**settings), close)
    for number, pause in enumerate(pauses_us):
        env.run_for(pause / 1e6)
        sealer.add(b"%d" % env.mono(), number, 1, 0)
    env.run_for(1)
    assert len(delays) == len(pauses_us)
    return frames, delays


@given(st.lists(st.integers(260, 3000), min_size=1))
def test_the_write_of_an_idle_node_waits_for_no_timer(pauses_us):
    _, delays = signed(pauses_us)
    assert max(delays) == 0


@given(st.lists(st.integers(10, 240), min_size=20))
def test_load_makes_at_most_one_frame_a_millisecond(pauses_us):
    frames, delays = signed(pauses_us)
    assert min(later - earlier for earlier, later in pairwise(frames)) >= 1e6
    assert max(delays) <= 1e6


@given(st.lists(st.integers(100, 20_000), min_size=2))
def test_a_longer_wait_in_the_settings_is_kept_to_a_millisecond(pauses_us):
    frames, delays = signed(pauses_us, seal_after_ms=10)
    assert min(later - earlier for earlier, later in pairwise(frames)) >= 9e6
    assert max(delays) <= 10e6


@given(st.lists(st.floats(0, 4), min_size=1, max_size=6), st.booleans())
def test_writes_that_wait_five_seconds_for_the_loop_cause_one_warning(pauses_s, is_loop_blocked):
    """Each write is followed by a pause. The warning comes at the next write, or else when the loop runs again."""
    env = FakeEnv(1)
    sealer = FrameBatcher(env, SimpleNamespace(is_behind=False), StateConfig(), lambda: sealer.take())
    with patch.object(signer.log, "warning") as warning:
        for number, pause_s in enumerate(pauses_s):
            sealer.add(b"change", number, 1, 0)
            assert warning.call_count == (is_loop_blocked and env.mono() >= 5e9)
            if is_loop_blocked:
                env.world.mono += int(pause_s * 1e9)
            else:
                env.run_for(pause_s)
        is_late = is_loop_blocked and env.mono() >= 5e9
        env.run_for(10)
    assert warning.call_count == is_late
