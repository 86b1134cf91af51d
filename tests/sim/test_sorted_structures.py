"""What the simulator keeps in order, each beside plain sorting."""

from heapq import heappop

from hypothesis import given
from hypothesis import strategies as st

from gossamer.sim.base.occurrence import Occurrence
from gossamer.sim.loop.calendar import PAGE_BITS, Calendar
from gossamer.sim.machine.storage import Table

spans = st.builds(lambda pages, rest: max(0, (pages << PAGE_BITS) + rest), st.integers(0, 4), st.integers(-2, 2))


@given(st.lists(st.tuples(st.sampled_from(["add", "add", "run", "cancel"]), spans, st.integers(0, 2)), max_size=60))
def test_a_calendar_gives_all_that_is_due_in_order(steps):
    calendar, oracle, now = Calendar(), [], 0
    for act, span, tie in [*steps, ("run", 5 << PAGE_BITS, 0)]:
        if act == "add":
            oracle.append((now + span, tie, Occurrence(print, None, None)))
            calendar.add(*oracle[-1])
        elif act == "cancel" and oracle:
            oracle.pop(span % len(oracle))[2].cancel()
            calendar.sweep()
        elif act == "run":
            now, came = now + span, []
            while (calendar.near or calendar.turn(now)) and calendar.near[0][0] <= now:
                came.append(heappop(calendar.near)[3])
            assert came == [what for when, _, what in sorted(oracle, key=lambda each: each[:2]) if when <= now]
            oracle = [each for each in oracle if each[0] > now]
        assert len(calendar) == len(oracle)


@given(st.integers(0, 64), st.lists(st.tuples(st.sampled_from(["put", "put", "drop", "look"]), st.integers(0, 130))))
def test_the_keys_of_a_table_are_sorted_whenever_they_are_read(size, steps):
    table = Table()
    for act, number in [*(("put", 2 * each) for each in range(size)), ("look", 0), *steps, ("look", 0)]:
        if act == "put":
            table.put(bytes([number]), b"")
        elif act == "drop":
            table.drop(bytes([number]))
        else:
            assert table.ordered() == sorted(table.records)
