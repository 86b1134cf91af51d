"""What a node may use of a rate limit, beside a list of everything it ever used."""

from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from gossamer.mesh.extensions.quotas.usage import SLOTS, Usage

WINDOW = 6000


@given(st.lists(st.tuples(st.integers(0, 3000), st.integers(0, 20)), max_size=60), st.integers(1, 50))
def test_never_more_than_the_rights_in_any_window(asked, rights) -> None:
    usage, now, used = Usage(WINDOW), 0, []
    for wait, amount in asked:
        now += wait
        if usage.free(rights, now) >= amount:
            usage.use(amount, now)
            used.append((now, amount))
        assert sum(amount for at, amount in used if at > now - WINDOW) <= rights
        late = sum(amount for at, amount in used if at > now - WINDOW - 2 * WINDOW // SLOTS)
        assert usage.free(rights, now) >= rights - late, "units come back at most two parts of a window late"


def test_what_is_held_is_not_free() -> None:
    usage = Usage(WINDOW)
    usage.held += 3
    assert usage.free(5, 0) == 2
