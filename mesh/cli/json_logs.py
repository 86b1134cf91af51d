"""Log lines as JSON objects, with the field names of the Elastic Common Schema (ECS).

The set of fields is fixed, and each has one type: a search engine refuses a line in which a field changes its type,
and stops at 1,000 fields. So values of the application go into one string.
"""

from __future__ import annotations

import io
import json
import logging
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from datetime import UTC, datetime
from typing import Any, TextIO

from mesh.messaging.content.received import at_work, handling
from mesh.messaging.content.spans import ACTIVE, current_parent
from mesh.protocol.facts import Fact

ECS_VERSION = "8.11.0"
BEGINNING = '{"@timestamp":'
TEXT_CHARS_MAX = 30_000  # of a field; a longer text loses its middle
OWN = "gossamer_fields"  # the attribute of a record with further fields of ours
USUAL = frozenset({*vars(logging.makeLogRecord({})), "message", "asctime", "color_message", OWN})


class EcsFormatter(logging.Formatter):
    """``node`` has the fields that name this process's node, once it runs."""

    def __init__(self) -> None:
        super().__init__()
        self.node: dict[str, str] = {}

    def format(self, record: logging.LogRecord) -> str:
        fields = {
            "@timestamp": datetime.fromtimestamp(record.created, UTC).isoformat(timespec="milliseconds")[:-6] + "Z",
            "log.level": record.levelname.lower(),
            "message": _message(record),
            "ecs.version": ECS_VERSION,
            "log.logger": record.name,
            "process.pid": record.process,
            "service.type": "gossamer",
            **self.node,
            **_trace_fields(),
            **getattr(record, OWN, {}),
        }
        if record.exc_info and (error := record.exc_info[1]) is not None:
            fields["error.type"], fields["error.message"] = type(error).__name__, _text(str, error)
            fields["error.stack_trace"] = record.exc_text or self.formatException(record.exc_info)
        elif record.stack_info:
            fields["error.stack_trace"] = record.stack_info
        if extra := {name: value for name, value in vars(record).items() if name not in USUAL}:
            fields["gossamer.data"] = _text(_as_json, extra)
        return json.dumps({name: _cut(each) if isinstance(each, str) else each for name, each in fields.items()})

    def line(self, logger: str, level: int, text: str, own: Mapping[str, Any] | None = None) -> str:
        """A line for text that did not come through ``logging``."""
        record = logging.LogRecord(logger, level, "", 0, text, None, None)
        setattr(record, OWN, own or {})
        return self.format(record) + "\n"

    def event_line(self, fields: Mapping[str, Any], text: str | None) -> str:
        """A line for an event of ``gossamer up``, with the fields that ``--json`` would print."""
        data = dict(fields)
        action = str(data.pop("event"))
        if action == "ready":
            self.node = {"service.node.name": data["name"], "service.id": data["id"], "gossamer.mesh": data["mesh"]}
        level = next((each.level for each in _kinds(Fact) if each.name == action), "info")
        if action in ("refused", "dropped") or (action == "member" and data["state"] in ("suspect", "down")):
            level = "warning"
        own = {"event.action": action, "gossamer.data": _text(_as_json, data)}
        return self.line("gossamer.events", logging.getLevelNamesMapping()[level.upper()], text or action, own)


class JsonStream(io.TextIOBase):
    """Replaces ``sys.stdout`` or ``sys.stderr``, and makes an object of each line that is printed.

    ``put`` writes finished lines. A running node replaces it, so that a slow reader cannot block the node.
    """

    def __init__(self, stream: TextIO, name: str, level: int, formatter: EcsFormatter) -> None:
        self.stream, self._name, self._level, self.formatter = stream, name, level, formatter
        self.put: Callable[[str], None] = self.put_now
        self._begun = ""  # of a line without its end
        self._lock = logging.Handler()  # for its lock, which is safe across ``fork``

    def put_now(self, lines: str) -> None:
        self.stream.write(lines)
        self.stream.flush()

    def write(self, text: str) -> int:
        self._lock.acquire()
        try:
            whole, _, self._begun = (self._begun + text).rpartition("\n")
            if len(self._begun) > TEXT_CHARS_MAX:
                whole, self._begun = f"{whole}\n{self._begun}".lstrip("\n"), ""
        finally:
            self._lock.release()
        if whole.strip():
            self.put(whole + "\n" if _is_ecs(whole) else self.formatter.line(self._name, self._level, whole))
        return len(text)

    def finish(self) -> None:
        """Write a last line that has no end."""
        self.write("\n")

    def writable(self) -> bool:
        return True

    def fileno(self) -> int:
        return self.stream.fileno()

    @property
    def encoding(self) -> str:  # type: ignore[override]
        return self.stream.encoding

    def __getattr__(self, name: str) -> Any:
        return getattr(self.stream, name)  # such as ``buffer`` and ``reconfigure``


def _trace_fields() -> dict[str, str]:
    """A span that has ended does not count: background work that was once started in it is no part of it."""
    parent, active = current_parent(), ACTIVE.get()
    if parent is None and (message := handling.get()) is not None and message.trace is not None:
        is_running = (handler := at_work.get()) is not None and not handler.done()  # without a span, on a busy node
        return {"trace.id": message.trace.id} if is_running else {}
    if parent is None or (parent is active and active is not None and active.end_ns):
        return {}
    task = {"gossamer.task.id": parent.task} if parent.task else {}
    return {"trace.id": parent.trace_id, "span.id": parent.span_id, **task}


def _is_ecs(line: str) -> bool:
    """Whether a line is already in this format, as those of the processes of a crew are."""
    if line.startswith(BEGINNING) and line.isprintable():
        with suppress(ValueError, RecursionError):
            return "ecs.version" in json.loads(line)
    return False


def _kinds(base: type[Fact]) -> Iterator[type[Fact]]:
    for each in base.__subclasses__():
        yield each
        yield from _kinds(each)


def _message(record: logging.LogRecord) -> str:
    try:
        return record.getMessage()
    except Exception:  # noqa: BLE001 - the values do not fit the format; the line is still worth reading
        return f"{_text(str, record.msg)} {_text(repr, record.args)}"


def _as_json(value: Any) -> str:
    try:
        return json.dumps(value, default=str, ensure_ascii=False)
    except (TypeError, ValueError):  # a key that is no text, or a circle
        return repr(value)


def _text(convert: Callable[[Any], str], value: Any) -> str:
    try:
        return convert(value)
    except Exception:  # noqa: BLE001 - methods of the application raise anything
        return f"<unprintable {type(value).__name__}>"


def _cut(text: str) -> str:
    """Also without lone surrogates, which are no valid Unicode."""
    if (more := len(text) - TEXT_CHARS_MAX) > 0:
        half = TEXT_CHARS_MAX // 2
        text = f"{text[:half]} … ({more} characters left out) … {text[-half:]}"
    return text.encode(errors="backslashreplace").decode()
