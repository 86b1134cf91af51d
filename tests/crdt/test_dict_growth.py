"""When a dict grows is CPython's own matter: this says so if another version does it at other sizes."""

import sys
import tracemalloc

from crdt.core.dict_growth import KEYS_MIN, before_growth


def used(size: int) -> int:
    tracemalloc.start()
    before_growth(size, 1)
    most = tracemalloc.get_traced_memory()[1]
    tracemalloc.stop()
    return most


def test_memory_is_used_right_before_a_large_dict_grows_and_at_least_as_much() -> None:
    table, grown = {}, {}
    for size in range(3 * KEYS_MIN):
        before = sys.getsizeof(table)
        table[str(size)] = None
        if size >= KEYS_MIN and sys.getsizeof(table) > before:
            grown[size] = sys.getsizeof(table)
    assert len(grown) == 2
    for size, weight in grown.items():
        assert used(size) >= weight and max(used(size - 1), used(size + 1)) < 1000
