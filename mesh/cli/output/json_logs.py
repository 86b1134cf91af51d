"""Log lines as JSON objects, with the field names of the Elastic Common Schema (ECS).

The set of fields is fixed, and each has one type: a search engine refuses a line in which a field changes its type,
and stops at 1,000 fields. So values of the application go into one string.
"""

import asyncio
import codecs
import io
import json
import logging
import math
import threading
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from contextvars import Context
from datetime import UTC, datetime
from typing import Any, TextIO

from gossamer.mesh.base.loggers import FIELDS
from gossamer.mesh.messaging.content.received import at_work, handling
from gossamer.mesh.messaging.content.spans import ACTIVE, current_parent
from gossamer.mesh.protocol.facts import Fact, PeerRefused
from gossamer.transport.system import at_fork

ECS_VERSION = "8.11.0"
BEGINNING = '{"@timestamp":'
TEXT_CHARS_MAX = 30_000  # length of a field; a longer text loses its middle
BEGUN_MAX = 200  # unterminated lines; beyond this, the oldest is written as it is
DEPTH_MAX = 30  # nesting depth of data that needs conversion to JSON; deeper parts are left out
USUAL = frozenset({*vars(logging.makeLogRecord({})), "message", "asctime", "color_message", FIELDS})

type Printer = asyncio.Task[Any] | threading.Thread

_encode = json.JSONEncoder(default=str, ensure_ascii=False, allow_nan=False).encode


class EcsFormatter(logging.Formatter):
    """Formats log records as ECS objects. ``node`` has the fields that identify this process's node, once it runs."""

    def __init__(self) -> None:
        super().__init__()
        self.node: dict[str, str] = {}

    def format(self, record: logging.LogRecord) -> str:
        fields: dict[str, Any] = {
            "@timestamp": datetime.fromtimestamp(record.created, UTC).isoformat(timespec="milliseconds")[:-6] + "Z",
            "log.level": record.levelname.lower(),
            "message": _message(record),
            "ecs.version": ECS_VERSION,
            "log.logger": record.name,
            "process.pid": record.process,
            "service.type": "gossamer",
            **self.node,
            **_trace_fields(),
            **getattr(record, FIELDS, {}),
        }
        if stack := fields.get("error.stack_trace"):  # a line about a task ends with it, for those who read text
            fields["message"] = fields["message"].removesuffix(f"\n{stack}")
        if record.exc_info and (error := record.exc_info[1]) is not None:
            fields["error.type"] = type(error).__name__
            fields["error.message"] = _text(str, error)
            record.exc_text = record.exc_text or self.formatException(record.exc_info)
        if stacks := "\n".join(filter(None, (record.exc_text, record.stack_info))):  # a pickled record has only these
            fields["error.stack_trace"] = stacks
        if extra := {name: value for name, value in vars(record).items() if name not in USUAL}:
            fields["gossamer.data"] = _data(extra)
        return json.dumps({name: _truncate(each) if isinstance(each, str) else each for name, each in fields.items()})

    def line(
        self,
        logger: str,
        level: int,
        text: str,
        own: Mapping[str, Any] | None = None,
        error: BaseException | None = None,
    ) -> str:
        """A line for text that did not come through ``logging``."""
        raised = None if error is None else (type(error), error, error.__traceback__)
        record = logging.LogRecord(logger, level, "", 0, text, None, raised)
        setattr(record, FIELDS, own or {})
        return self.format(record) + "\n"

    def event_line(self, fields: Mapping[str, Any], text: str | None) -> str:
        """A line for an event of ``gossamer up``, with the fields that ``--json`` would print."""
        data = dict(fields)
        action = str(data.pop("event"))
        if action == "ready":
            self.node = {"service.node.name": data["name"], "service.id": data["id"], "gossamer.mesh": data["mesh"]}
        level = next((each.level for each in _kinds(Fact) if each.name == action), "info")
        if action == "refused":
            level = PeerRefused(data["address"], data["reason"]).level
        elif action == "dropped" or (action == "member" and data["state"] in ("suspect", "down")):
            level = "warning"
        own = {"event.action": action, "gossamer.data": _data(data)}
        return self.line("gossamer.events", logging.getLevelNamesMapping()[level.upper()], text or action, own)


class JsonStream(io.TextIOBase):
    """Replaces ``sys.stdout`` or ``sys.stderr``, and makes an object of each line that a task or thread prints.

    ``put`` writes finished lines. A running node replaces it, so that a slow reader cannot block the node.
    ``is_repeat`` returns whether a text is a log line that is also written as an object. The log handler in
    ``logs.py`` sets it.
    """

    def __init__(self, stream: TextIO, name: str, level: int, formatter: EcsFormatter) -> None:
        self.stream = stream
        self._name = name
        self.level = level
        self.formatter = formatter
        self.put: Callable[[str], None] = self.put_now
        self.is_repeat: Callable[[str], bool] = lambda text: False
        self._begun: dict[Printer, str] = {}  # lines without their end
        self._is_forked = False
        at_fork(self._on_fork)

    def _on_fork(self) -> None:
        self._begun = {}
        self._is_forked = True

    def put_now(self, lines: str) -> None:
        self.stream.write(lines)
        self.stream.flush()

    def write(self, text: str) -> int:
        if text.endswith("\n") and _is_ecs(text[:-1]):
            self.put(text)
            return len(text)
        if self.is_repeat(text):
            return len(text)
        printer = _printer()
        whole, _, rest = (self._begun.pop(printer, "") + text).rpartition("\n")
        if len(rest) > TEXT_CHARS_MAX:
            whole = f"{whole}\n{rest}".lstrip("\n")
            rest = ""
        for at, each in enumerate(others := [*self._begun]):
            if len(others) - at >= BEGUN_MAX or (
                not each.is_alive() if isinstance(each, threading.Thread) else each.done()
            ):
                self._end_line(each)
        if rest:
            self._begun[printer] = rest
        self._print(whole)
        return len(text)

    def finish(self) -> None:
        """Write the remaining unterminated lines."""
        for each in [*self._begun]:
            self._end_line(each)

    def _end_line(self, printer: Printer) -> None:
        Context().run(self._print, self._begun.pop(printer, ""))  # not under the trace of the code that runs now

    def _print(self, text: str) -> None:
        if text.strip():
            self.put(text + "\n" if _is_ecs(text) else self.formatter.line(self._name, self.level, text))

    def flush(self) -> None:
        if self._is_forked:  # a worker process flushes, and then ends without any clean-up
            self.finish()

    def writable(self) -> bool:
        return True

    def fileno(self) -> int:
        return self.stream.fileno()

    def detach(self) -> Any:
        """Support a program that wraps the result in a stream with another encoding. This stream stays usable."""
        return _Bytes(self)

    @property
    def encoding(self) -> str:  # type: ignore[override]
        return self.stream.encoding

    def __getattr__(self, name: str) -> Any:
        return getattr(self.stream, name)  # such as ``buffer`` and ``reconfigure``


class _Bytes(io.BufferedIOBase):
    """Passes UTF-8 on to a ``JsonStream``."""

    def __init__(self, text: JsonStream) -> None:
        self._text = text
        self._decode = codecs.getincrementaldecoder("utf-8")("backslashreplace").decode

    def write(self, data: Any) -> int:
        self._text.write(self._decode(bytes(data)))
        return len(data)

    def writable(self) -> bool:
        return True

    def fileno(self) -> int:
        return self._text.fileno()


def _printer() -> Printer:
    with suppress(RuntimeError):  # this thread has no loop
        if (task := asyncio.current_task()) is not None:
            return task
    return threading.current_thread()


def _trace_fields() -> dict[str, str]:
    """Return the current trace ids. An ended span is ignored, since background work may outlive its span."""
    parent = current_parent()
    active = ACTIVE.get()
    if parent is None and (message := handling.get()) is not None and message.trace is not None:
        is_running = (handler := at_work.get()) is not None and not handler.done()  # without a span, on a busy node
        return {"trace.id": message.trace.id} if is_running else {}
    if parent is None or (parent is active and active is not None and active.end_ns):
        return {}
    task = {"gossamer.task.id": parent.task} if parent.task else {}
    return {"trace.id": parent.trace_id, "span.id": parent.span_id, **task}


def _is_ecs(line: str) -> bool:
    """Whether a line is already in ECS format, as those of child worker processes are."""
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


def _data(values: dict[str, Any]) -> str:
    """Encode data as a JSON object that fits in a field. If it is too long, its long values are truncated."""
    try:
        text = _encode(values)
    except Exception:  # noqa: BLE001 - methods of the application raise anything
        text = _encode(values := _plain(values, ()))
    if len(text) <= TEXT_CHARS_MAX:
        return text
    share = TEXT_CHARS_MAX // 3 // len(values)  # escaping a text of JSON again may double it
    parts = {name: _encode(each) for name, each in values.items()}
    truncated = {name: values[name] if len(part) <= share else _truncate(part, share) for name, part in parts.items()}
    shorter = _encode(truncated)
    return shorter if len(shorter) <= TEXT_CHARS_MAX else _encode({"…": _truncate(text, TEXT_CHARS_MAX // 3)})


def _plain(value: Any, above: tuple[int, ...]) -> Any:
    """Convert ``value`` to JSON types, with strings for all others. ``above`` has the ids of its containers."""
    with suppress(Exception):  # as above
        if isinstance(value, dict | list | tuple):
            if id(value) in above or len(above) >= DEPTH_MAX:
                return "…"
            above = (*above, id(value))
            if isinstance(value, dict):
                return {_text(str, key): _plain(each, above) for key, each in value.items()}
            return [_plain(each, above) for each in value]
        if value is None or isinstance(value, str) or (isinstance(value, int | float) and math.isfinite(value)):
            return value
    return _text(str, value)


def _text(convert: Callable[[Any], str], value: Any) -> str:
    try:
        return convert(value)
    except Exception:  # noqa: BLE001 - methods of the application raise anything
        return f"<unprintable {type(value).__name__}>"


def _truncate(text: str, chars_max: int = TEXT_CHARS_MAX) -> str:
    """Shorten a long text in the middle, and replace lone surrogates, which are not valid Unicode."""
    if (more := len(text) - chars_max) > 0:
        half = chars_max // 2
        text = f"{text[:half]} … ({more} characters left out) … {text[len(text) - half :]}"
    return text.encode(errors="backslashreplace").decode()
