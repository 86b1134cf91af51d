"""The extension for traces: reports this node's spans to other members, and exports them if that is configured."""

from __future__ import annotations

import os
import sys
from typing import TYPE_CHECKING, Any

import msgspec

from gossamer.mesh.base.loggers import escaping_logger
from gossamer.mesh.core.extension import Context, Extension
from gossamer.mesh.messaging.content.received import Request

if TYPE_CHECKING:
    from gossamer.mesh.extensions.observe.tracing.export import Export

SPANS = "mesh/traces/spans"
LATEST = "mesh/traces/latest"
LISTED_MAX = 200
SWITCHES = ("OTEL_EXPORTER_OTLP_ENDPOINT", "OTEL_EXPORTER_OTLP_TRACES_ENDPOINT", "OTEL_TRACES_EXPORTER")

log = escaping_logger("gossamer.traces")


class TracingExtension(Extension):
    """OpenTelemetry is imported only if a variable asks for an export, or the application has imported its SDK."""

    control = ("gossamer.mesh.extensions.observe.tracing.control",)
    _export: Export | None = None

    def open(self, context: Context) -> None:
        super().open(context)
        context.serve(SPANS, self._on_spans)
        context.serve(LATEST, self._on_latest)
        wanted = _variable("OTEL_TRACES_EXPORTER") != "none" and any(map(_variable, SWITCHES))
        if (wanted or "opentelemetry.sdk.trace" in sys.modules) and not _is_disabled() and not context.is_simulated:
            try:
                from gossamer.mesh.extensions.observe.tracing.export import open_export

                context.spans.exporter = self._export = open_export(context, is_configured=wanted)
            except ImportError as missing:
                log.warning("traces are not exported: %s. Run pip install '.[otel]' in the gossamer checkout", missing)
            except Exception as wrong:  # noqa: BLE001 - exporters raise anything for a bad setting; the node runs anyway
                log.warning("traces are not exported: %s. Check the OTEL_* variables", wrong)

    def close(self) -> None:
        export = self._export
        self._export = None
        if export is not None:
            export.close()
        super().close()

    async def _on_spans(self, request: Request[str]) -> Any:
        from gossamer.mesh.extensions.observe.tracing.reports import spans_of

        self.context.rights.require_clearance(request.sender)
        return msgspec.to_builtins(spans_of(self.context, request.body))

    async def _on_latest(self, request: Request[tuple[int, bool]]) -> Any:
        from gossamer.mesh.extensions.observe.tracing.reports import latest

        self.context.rights.require_clearance(request.sender)
        count, has_failed = request.body
        return msgspec.to_builtins(latest(self.context, min(count, LISTED_MAX), has_failed=has_failed))


def _variable(name: str) -> str:
    return os.environ.get(name, "").strip().lower()


def _is_disabled() -> bool:
    disabled = map(str.strip, _variable("OTEL_PYTHON_DISABLED_INSTRUMENTATIONS").split(","))
    return _variable("OTEL_SDK_DISABLED") == "true" or not {"gossamer", "*"}.isdisjoint(disabled)
