"""Warns when a test looks in its own ``prometheus_client`` for a metric that a host has registered.

Each process loads that library anew, so the test would read None without a hint why. Only such a read warns: a test may
well import the library for its parser, or for metrics of its own.
"""

import logging
from functools import cache, wraps
from typing import Any

log = logging.getLogger("gossamer.sim")

# The names of the samples that hosts have registered. They outlast their world, since a test may read after its end.
_hosted: set[str] = set()


def forget_hosted_metrics() -> None:
    """Forget the metrics of earlier hosts. Call this when a new world begins."""
    _hosted.clear()


def watch_metrics(of_host: Any, of_test: Any) -> None:
    """Take the two copies of ``prometheus_client``. ``of_test`` is None if the test has not imported it."""
    if of_test is None:
        return
    registry = of_host.REGISTRY
    register = registry.register

    def register_and_note(collector: Any) -> None:
        register(collector)
        _hosted.update(_sample_names(registry))

    registry.register = register_and_note
    _watch_reads(of_test.REGISTRY)


@cache
def _watch_reads(registry: Any) -> None:
    read = registry.get_sample_value

    @wraps(read)
    def read_and_warn(name: str, *args: Any, **options: Any) -> Any:
        value = read(name, *args, **options)
        if value is None and name in _hosted and name not in _sample_names(registry):
            _hosted.remove(name)  # a test may poll
            log.warning(
                "the test reads None for the metric %r, since each simulated process has its own prometheus_client: "
                'pass share=["prometheus_client"] to `world.host`, or request the metrics from the app',
                name,
            )
        return value

    registry.get_sample_value = read_and_warn


def _sample_names(registry: Any) -> set[str]:
    # The public ``collect`` would run the app's callbacks. If this attribute is renamed, only the warning is lost.
    return set(getattr(registry, "_names_to_collectors", ()))
