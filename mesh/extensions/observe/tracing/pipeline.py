"""Sets up a node's own OpenTelemetry tracer provider from the ``OTEL_*`` variables, and shuts it down.

The SDK sends from a thread and a bounded queue, so calls never wait. Its shutdown waits 30 s for a collector that is
down, so that runs on a thread too.
"""

import logging
import os
import threading
from collections.abc import Sequence
from contextlib import suppress
from importlib.metadata import entry_points
from typing import Any

from opentelemetry.sdk.resources import OTELResourceDetector, Resource
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import BatchSpanProcessor, SpanExporter, SpanExportResult

from gossamer.mesh.base.loggers import escaping_logger

FLUSH_S = 1.0  # the exit of the process waits this long for the last spans; a guess, above a handshake across the world
OTLP = {"http/protobuf": "otlp_proto_http", "grpc": "otlp_proto_grpc"}

log = escaping_logger("gossamer.traces")


class Pipeline:
    """A tracer provider. Raises ``ImportError`` for a missing package, and ``ValueError`` for an invalid variable."""

    def __init__(self, node_id: str) -> None:
        self._changed = threading.Event()
        self._is_flushed = False
        self._exporters = [_Watched(_exporter(each), self._changed) for each in _exporter_names()]
        given = Resource.create().attributes
        is_named = not str(given["service.name"]).startswith("unknown_service")
        defaults = {"service.instance.id": node_id} | ({} if is_named else {"service.name": "gossamer"})
        resource = Resource.create(defaults).merge(OTELResourceDetector().detect())  # the variables come first
        self.provider = TracerProvider(resource=resource, shutdown_on_exit=False)
        for each in self._exporters:
            self.provider.add_span_processor(BatchSpanProcessor(each, max_export_batch_size=_batch_size()))

    def close(self) -> None:
        """Send the last spans in the background. The process waits for that only while the collector seems to work."""
        with suppress(RuntimeError):  # the interpreter is already ending, and starts no threads
            threading.Thread(target=self._flush, name="gossamer traces", daemon=True).start()
            threading.Thread(target=self._wait, name="gossamer traces, at exit", daemon=False).start()

    def _flush(self) -> None:
        self.provider.shutdown()
        self._is_flushed = True
        self._changed.set()

    def _wait(self) -> None:
        self._changed.clear()
        if not self._is_flushed and not any(each.is_failing for each in self._exporters):
            self._changed.wait(FLUSH_S)
        if not self._is_flushed or any(each.is_failing for each in self._exporters):
            log.warning("the trace collector does not answer, so the last spans of this node may be lost")


class _Watched(SpanExporter):
    """Knows whether an exporter is failing. The exporter retries for seconds before it returns, but logs at once."""

    def __init__(self, inner: Any, changed: threading.Event) -> None:
        self._inner = inner
        self._changed = changed
        self._logger = logging.getLogger(type(inner).__module__)
        self.is_failing = False

    def export(self, spans: Sequence[Any]) -> Any:
        self._logger.addFilter(self._on_line)
        try:
            result = self._inner.export(spans)
        finally:
            self._logger.removeFilter(self._on_line)
        self.is_failing = result is not SpanExportResult.SUCCESS
        return result

    def shutdown(self) -> None:
        self._inner.shutdown()

    def _on_line(self, record: logging.LogRecord) -> bool:
        if record.levelno >= logging.WARNING:
            self.is_failing = True
            self._changed.set()
        return True


def _batch_size() -> int | None:
    """The SDK refuses a queue that is smaller than a batch, even than its default one. None leaves it to the SDK."""
    defaults = {"OTEL_BSP_MAX_EXPORT_BATCH_SIZE": 512, "OTEL_BSP_MAX_QUEUE_SIZE": 2048}  # as in the specification
    with suppress(ValueError):
        return min(int(os.environ.get(name) or default) for name, default in defaults.items())
    return None


def _exporter_names() -> list[str]:
    names = [each.strip() for each in (os.environ.get("OTEL_TRACES_EXPORTER", "").strip() or "otlp").lower().split(",")]
    variables = ("OTEL_EXPORTER_OTLP_TRACES_PROTOCOL", "OTEL_EXPORTER_OTLP_PROTOCOL")
    protocol = next(filter(None, map(os.environ.get, variables)), "http/protobuf").strip().lower()
    if "otlp" in names and protocol not in OTLP:
        raise ValueError(f"the OTLP protocol must be {' or '.join(OTLP)}, got {protocol!r}")
    return [*dict.fromkeys(OTLP[protocol] if each == "otlp" else each for each in names)]


def _exporter(name: str) -> Any:
    for each in entry_points(group="opentelemetry_traces_exporter", name=name):
        return each.load()()
    if name == OTLP["http/protobuf"]:
        raise ImportError("the exporter for OTLP is missing")
    package = f"opentelemetry-exporter-{name.replace('_', '-')}"
    raise ValueError(f"no installed package has the exporter {name!r}; it may be in {package}")
