"""The registry, histograms and the last hour, without a node."""

from __future__ import annotations

from bisect import bisect_left
from math import ceil

import pytest
from hypothesis import given
from hypothesis import strategies as st
from prometheus_client import CollectorRegistry, generate_latest
from prometheus_client import Histogram as TheirHistogram
from prometheus_client.parser import text_string_to_metric_families

from gossamer.mesh.core.metrics import EMPTY, OTHER, SERIES_MAX, Count, Histogram, Metrics, Series
from gossamer.mesh.extensions.observe.metrics.exposition import prometheus_text
from gossamer.mesh.extensions.observe.metrics.history import POINTS_MAX, STEP_S, History, Reading

BOUNDS = (0.5, 1, 4)
ZERO = Reading(*[0.0] * len(Reading.__annotations__))


def samples(text: str) -> list[tuple[str, dict[str, str], float]]:
    found = (each for family in text_string_to_metric_families(text) for each in family.samples)
    return [(each.name, each.labels, each.value) for each in found if not each.name.endswith("_created")]


@given(values=st.lists(st.floats(0, 8) | st.sampled_from(BOUNDS), max_size=12), fraction=st.floats(0.01, 1))
def test_a_histogram_agrees_with_that_of_the_library(values: list[float], fraction: float) -> None:
    metrics, ours, registry = Metrics(), Histogram(BOUNDS), CollectorRegistry()
    metrics.computed("histogram", "x_seconds", "X.", (), lambda: {(): ours})
    theirs = TheirHistogram("gossamer_x_seconds", "X.", buckets=BOUNDS, registry=registry)
    for each in values:
        ours.observe(each)
        theirs.observe(each)
    assert samples(prometheus_text(metrics)) == samples(generate_latest(registry).decode())
    if not values:
        assert ours.quantile(fraction) is None
        return
    bucket = bisect_left(BOUNDS, sorted(values)[ceil(fraction * len(values)) - 1])
    assert (0, *BOUNDS)[bucket] <= ours.quantile(fraction) <= (*BOUNDS, BOUNDS[-1])[bucket]


@pytest.mark.parametrize("name", ['a"} 1\nevil{x="', "back\\slash", "küche", "broken \udcff"])
def test_a_label_stays_one_value(name: str) -> None:
    metrics = Metrics()
    metrics.computed("gauge", "x", "X.", ("name",), lambda: {(name,): 7})
    assert samples(prometheus_text(metrics)) == [("gossamer_x", {"name": name.replace("\udcff", "\\udcff")}, 7)]


def test_labels_beyond_the_limit_are_counted_together() -> None:
    series = Series(Count)
    for number in (*range(SERIES_MAX + 10), 0):
        series.of("default", str(number)).add()
    values = series.reader(lambda each: each.value)()
    assert (len(values), values[OTHER, OTHER], values["default", "0"]) == (SERIES_MAX + 1, 10, 2)


def test_a_name_is_declared_once() -> None:
    metrics = Metrics()
    metrics.counter("x_total", "X.")
    metrics.queue("x", "items", "X.", lambda: EMPTY)
    with pytest.raises(ValueError, match="declared twice"):
        metrics.gauge("x_total", "X.", int)
    with pytest.raises(ValueError, match="declared twice"):
        metrics.queue("x", "bytes", "X.", lambda: EMPTY)


def test_the_history_has_rates_and_gaps_and_forgets_after_an_hour() -> None:
    history = History(ZERO, 100.0)
    history.add(Reading(*ZERO[:5], 20, 5, 3.0, *ZERO[8:]), 110.0)
    history.add(Reading(*ZERO[:5], 20, 5, 3.0, *ZERO[8:]), 120.0)
    history.add(Reading(*ZERO[:5], 50, 5, 4.5, *ZERO[8:]), 150.0)
    series = history.series(POINTS_MAX)
    assert series["calls_per_s"] == [2, 0, None, None, 1]
    assert series["errors_per_s"] == [0.5, 0, None, None, 0]
    assert series["latency_s"] == [0.15, None, None, None, 0.05]
    assert history.series(2)["calls_per_s"] == [None, 1]
    history.add(ZERO, 150.0 + 10**9 * STEP_S)
    assert history.series(10**6)["members_up"] == [*[None] * (POINTS_MAX - 1), 0]
