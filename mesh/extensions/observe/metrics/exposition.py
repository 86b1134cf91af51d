"""Writes the metrics of a node in the text format of Prometheus. Only this module imports ``prometheus_client``."""

from collections.abc import Callable, Iterable, Iterator
from itertools import accumulate

from prometheus_client import generate_latest
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, HistogramMetricFamily
from prometheus_client.core import Metric as Family
from prometheus_client.registry import Collector
from prometheus_client.utils import floatToGoString

from gossamer.mesh.core.metrics import Metric, Metrics

PREFIX = "gossamer_"


class NodeCollector(Collector):
    """Reads the metrics of one node, on the node's loop."""

    def __init__(self, metrics: Metrics, may_see: Callable[[str], bool] = lambda namespace: True) -> None:
        self._metrics = metrics
        self._may_see = may_see

    def collect(self) -> Iterator[Family]:
        for name, metric in sorted(self._metrics.declared.items()):
            yield _family(PREFIX + name, metric, self._may_see)


def prometheus_text(metrics: Metrics, may_see: Callable[[str], bool] = lambda namespace: True) -> str:
    """Render the metrics in version 0.0.4 of the Prometheus text format."""
    return generate_latest(NodeCollector(metrics, may_see)).decode()


def _family(name: str, metric: Metric, may_see: Callable[[str], bool]) -> Family:
    series = [(_encodable(labels), value) for labels, value in sorted(metric.read().items())]
    if metric.labels[:1] == ("namespace",):
        series = [(labels, value) for labels, value in series if may_see(labels[0])]
    if metric.kind == "histogram":
        histograms = HistogramMetricFamily(name, metric.description, labels=metric.labels)
        for labels, each in series:
            bounds = [*map(floatToGoString, each.bounds), "+Inf"]
            histograms.add_metric(labels, [*zip(bounds, accumulate(each.counts), strict=True)], each.sum)
        return histograms
    kind = CounterMetricFamily if metric.kind == "counter" else GaugeMetricFamily
    numbers = kind(name, metric.description, labels=metric.labels)
    for labels, value in series:
        numbers.add_metric(labels, value)
    return numbers


def _encodable(labels: Iterable[str]) -> list[str]:
    """Escape surrogates, which a name from the operating system may have and UTF-8 cannot encode."""
    return [each.encode(errors="backslashreplace").decode() for each in labels]
