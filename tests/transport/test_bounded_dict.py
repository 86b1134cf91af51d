"""``BoundedDict`` against a list of keys."""

from hypothesis import given
from hypothesis import strategies as st

from gossamer.transport.bounded_dict import BoundedDict

STEPS = st.lists(st.tuples(st.sampled_from(["__setitem__", "setdefault", "set_newest"]), st.integers(0, 5)))


@given(size_max=st.integers(1, 4), steps=STEPS)
def test_the_oldest_key_is_dropped_first(size_max: int, steps: list[tuple[str, int]]) -> None:
    bounded: BoundedDict[int, int] = BoundedDict(size_max)
    keys: list[int] = []
    values = {}
    for value, (method, key) in enumerate(steps):
        result = getattr(bounded, method)(key, value)
        if key not in keys or method != "setdefault":
            values[key] = value
        if key not in keys or method == "set_newest":
            keys = [*(other for other in keys if other != key), key][-size_max:]
        assert list(bounded.items()) == [(kept, values[kept]) for kept in keys]
        assert result == (values[key] if method == "setdefault" else None)
