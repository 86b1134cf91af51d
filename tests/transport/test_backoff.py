"""The one back-off."""

from random import Random

from hypothesis import given
from hypothesis import strategies as st

from gossamer.transport.backoff import Backoff, pause_after


@given(st.floats(0.001, 10), st.floats(0.001, 1e6), st.integers())
def test_pauses_double_up_to_their_limit_and_begin_again_after_a_reset(first_s, max_s, seed):
    backoff = Backoff(first_s, max_s, Random(seed))
    for _ in range(2):
        ceiling_s = min(first_s, max_s)
        for _ in range(40):
            assert 0.75 * ceiling_s <= backoff.next_s() <= ceiling_s
            ceiling_s = min(ceiling_s + ceiling_s, max_s)
        backoff.reset()


def test_nodes_stay_apart_also_after_a_year_of_failures():
    assert len({pause_after(1_000_000, 0.1, 30.0, Random(seed)) for seed in range(100)}) == 100
