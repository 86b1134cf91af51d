"""When changes are signed."""

from itertools import pairwise

from hypothesis import given
from hypothesis import strategies as st

from gossamer.mesh.base.state_config import StateConfig
from gossamer.mesh.state.disk.journal import Journal
from gossamer.mesh.state.disk.memory import MemoryStorage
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

    sealer = FrameBatcher(env, Journal(env, MemoryStorage(), StateConfig()), StateConfig(**settings), close)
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
