"""Writes the report of a run: one HTML file that needs no network and no server.

Text from nodes and scenarios is untrusted, so it enters the page as data and never as markup. It is embedded as JSON
with ``<``, ``>`` and ``&`` escaped, and shown through ``textContent`` or on a canvas. A content security policy lets
only the page's own script run.
"""

import base64
import hashlib
import json
import re
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, fields
from pathlib import Path
from typing import Any

from gossamer.sim.base.assertions import describe_failure, failing_line
from gossamer.sim.base.faults import Fault
from gossamer.sim.base.shapes import RING_MIN
from gossamer.sim.chaos.draws import OF_CONNECTIONS
from gossamer.sim.loop.clock import EPOCH
from gossamer.sim.outcome import Outcome
from gossamer.sim.scenario import Scenario
from gossamer.sim.sockets.kernel import OUTSIDER
from gossamer.sim.tools.cause import Cause, cause_of, kept_faults, likely_cause
from gossamer.sim.tools.record import OF_A_PROCESS, Recorder
from gossamer.sim.tools.taps.timeline import EVENTS_MAX, TimelineEvent
from gossamer.sim.tools.taps.traffic import SocketMessage
from gossamer.sim.trouble import NEVER_FIRED

TEMPLATE = Path(__file__).with_name("report.html")
MESSAGES_MAX = 400_000  # the page shows how many were left out
MESSAGES = ("write", "message", "upkeep", "datagram", "http", "sql", "redis")  # kinds, as the page numbers them
UPKEEP = frozenset({"upkeep", "datagram", "fact", "commit", "open"})
_LIFE_KINDS = ("crash", "kill", "life")
_OF_A_CHILD = re.compile(r" \(child \d+\)")  # in the text of a fault
# What a fault of a directed link does, by its kind. Its text is SENDERS>RECEIVERS.
_DIRECTED = {
    "one_way": "packets from {} to {} are dropped",
    "clog": "packets from {} to {} are held back",
    "stall": "one connection from {} to {} is held back",
}
_LIVES = frozenset({"start", "crash", "kill", "exit", "pause", "resume"})


@dataclass(slots=True)
class _MessageRow:
    """A message on the page. ``report.html`` relies on the order of the fields."""

    at: int  # us
    took: int  # us, or -1 if it never arrived
    sender: int
    receiver: int
    size: int
    text: int
    kind: int  # an index into MESSAGES


@dataclass(slots=True)
class _EventRow:
    """An event on the page. ``report.html`` relies on the order of the fields."""

    at: int  # us
    kind: str
    node: int  # -1 for the world
    text: int


class _TextTable:
    """Numbers the distinct texts, so that the page holds each of them once."""

    def __init__(self) -> None:
        self.numbers: dict[str, int] = {}

    def number(self, text: str) -> int:
        return self.numbers.setdefault(text, len(self.numbers))


def page(data: dict[str, Any]) -> str:
    """Return the HTML of the report, with ``data`` embedded."""
    html = TEMPLATE.read_text(encoding="utf-8")
    script = re.search(r"<script>(.*?)</script>", html, re.S)
    assert script is not None
    digest = base64.b64encode(hashlib.sha256(script[1].encode()).digest()).decode()
    return html.replace("SCRIPT-HASH", f"sha256-{digest}", 1).replace("REPORT-DATA", inert(data), 1)


def inert(data: Any) -> str:
    """Encode ``data`` as JSON that cannot be parsed as HTML, whatever strings it holds."""
    text = json.dumps(data, ensure_ascii=False, separators=(",", ":"))
    for char in "<>&\u2028\u2029":
        text = text.replace(char, f"\\u{ord(char):04x}")
    return text.encode("utf-8", "backslashreplace").decode("utf-8")  # half a surrogate pair is shown as its number


def data_of(scenario: Scenario, outcome: Outcome, recorder: Recorder, replay_command: str) -> dict[str, Any]:
    """Return all that the page shows, as plain values. Times are in us. Nodes and texts are given by number."""
    world = outcome.world
    assert world is not None
    names = [node.name for node in world.nodes]
    sent = recorder.traffic.messages
    recorded = recorder.timeline.events
    has_outsider = any(OUTSIDER[0] in (message.sender, message.receiver) for message in sent)
    if has_outsider:
        names.append(OUTSIDER[0])
    node_numbers = {name: number for number, name in enumerate(names)}
    texts = _TextTable()
    messages, events, lives = _parse_trace(outcome.lines, names, texts, recorder)
    if has_outsider:
        lives[-1].append([0, "start"])
    messages += [_row(message, node_numbers, texts) for message in sent]
    unhandled = recorder.failures.event_of(outcome.error)
    for event in filter(None, [*recorded, unhandled]):
        text = _readable(event.text, recorder.names)
        events.append(_EventRow(event.at // 1000, event.kind, node_numbers.get(event.machine, -1), texts.number(text)))
    ends = {texts.number(word) for word in ("crash", "kill", "exit", "pause")}
    # Within one instant, a crash and its losses follow what the program did. The later sort by time is stable.
    events.sort(key=lambda row: (row.kind == "loss", row.text in ends))
    _name_faults(events, [fault for fault in world.faults if not fault.muted], node_numbers, texts, recorder)
    skipped = (
        _trim(messages, MESSAGES_MAX, lambda row: MESSAGES[row.kind] in UPKEEP) + recorder.traffic.count - len(sent),
        _trim(events, EVENTS_MAX, lambda row: row.kind in UPKEEP) + recorder.timeline.count - len(recorded),
    )
    requests = [TimelineEvent(message.at, "http", message.sender, "") for message in sent]
    cause = likely_cause(world, sorted([*recorded, *requests], key=lambda event: event.at), unhandled)
    looks = {
        name: [
            [
                sample.at // 1000,
                sample.error // 1000,
                *map(texts.number, (sample.clock, sample.digest, sample.value, sample.members)),
            ]
            for sample in rows
        ]
        for name, rows in recorder.looks.items()
    }
    return {
        "name": scenario.name,
        "moral": scenario.moral,
        "seed": str(outcome.seed),
        "held": outcome.error is None,
        "broke": _failure(outcome, cause, node_numbers),
        "again": "" if outcome.why_no_replay else replay_command,
        "why_no_replay": outcome.why_no_replay,
        "seconds": outcome.seconds,
        "hash": outcome.trace_hash,
        "epoch": EPOCH // 1000,
        "settings": world.settings(),
        "findings": [*outcome.findings, *outcome.warnings],
        "stats": {key: value for key, value in outcome.stats.items() if isinstance(value, dict) and key != "faults"},
        "demands": [
            {
                "name": demand.name,
                "at": demand.began // 1000,
                "within": demand.within,
                "held": demand.held,
                "took": demand.took,
            }
            for demand in world.demands
        ],
        "ends": _final_checks(outcome),
        "faults": [
            {
                "key": fault.key,
                "kind": fault.kind,
                "text": fault.text,
                "meaning": _meaning(fault),
                "from": fault.began // 1000,
                "to": None if fault.ended is None else fault.ended // 1000,
                "fired": fault.fired,
                "muted": fault.muted,
                "asked": fault.asked,
                "nodes": _affected_nodes(fault.text, names),
            }
            for fault in world.faults
        ],
        "nodes": names,
        "lives": lives,
        "looks": [looks.get(name, []) for name in names],
        "messages": _columns(_MessageRow, messages),
        "events": _columns(_EventRow, events),
        "texts": list(texts.numbers),
        "skipped": [*skipped, recorder.left_out],
        "operations": len(world.operations),
    }


def _columns(row_type: type, rows: Sequence[object]) -> list[list[Any]]:
    return [[getattr(row, field.name) for row in rows] for field in fields(row_type)]


def _failure(outcome: Outcome, cause: Cause, node_numbers: dict[str, int]) -> dict[str, Any] | None:
    if outcome.error is None or outcome.world is None:
        return None

    def moment(cause: Cause) -> dict[str, Any]:
        return {"at": cause.at // 1000, "node": node_numbers.get(cause.machine, 0), "why": cause.why}

    line = failing_line(outcome.error)
    return {
        "what": describe_failure(outcome.error),
        "context": outcome.context(),
        "line": None if line is None else line._asdict(),
        "programs": [state._asdict() for state in outcome._programs],
        "stopped_early": outcome.world.plan.stopped_early,
        "cause": moment(cause),
        "kept": [{**moment(cause_of(fault)), "source": fault.source_line} for fault in kept_faults(outcome.world)],
    }


def _name_faults(
    events: list[_EventRow],
    faults: Sequence[Fault],
    node_numbers: dict[str, int],
    texts: _TextTable,
    recorder: Recorder,
) -> None:
    """Put the place in the source into the rows of crashes, kills and pauses, and add rows for other faults."""
    words = list(texts.numbers)
    rows = {(row.at, row.node, words[row.text].partition(" ")[0]): row for row in events if row.kind in _LIFE_KINDS}
    for fault in faults:
        at = fault.began // 1000
        node = node_numbers.get(cause_of(fault).machine, -1)
        text = f"{fault.kind} {fault.text}"
        if fault.source_line:
            text += f": {fault.source_line}"
        elif waits := recorder.waits.get(fault):
            text += f", while it waited at {waits}"
        row = rows.get((at, node, fault.kind))
        if _OF_A_CHILD.search(fault.text):
            events.append(_EventRow(at, "kill" if fault.kind == "kill" else "fault", node, texts.number(text)))
        elif fault.kind in OF_A_PROCESS and row is not None:
            row.text = texts.number(text)
        elif fault.kind in (*OF_CONNECTIONS, "sigterm") and fault.fired:
            events.append(_EventRow(at, "fault", node, texts.number(text)))


def _row(message: SocketMessage, node_numbers: dict[str, int], texts: _TextTable) -> _MessageRow:
    at = message.at // 1000
    took = -1 if message.arrived is None else message.arrived // 1000 - at
    sender = node_numbers[message.sender]
    receiver = node_numbers[message.receiver]
    return _MessageRow(
        at, took, sender, receiver, message.size, texts.number(message.text), MESSAGES.index(message.kind)
    )


def _trim(rows: list[Any], limit: int, is_upkeep: Callable[[Any], bool]) -> int:
    """Sort by time and keep at most ``limit``. The oldest upkeep is dropped first. Returns how many were dropped."""
    excess = max(0, len(rows) - limit)
    if excess:
        rows.sort(key=lambda row: (not is_upkeep(row), row.at))
        del rows[:excess]
    rows.sort(key=lambda row: row.at)
    return excess


def _final_checks(outcome: Outcome) -> list[dict[str, Any]]:
    """Return the results of the checks that every world makes at its end."""
    kind = None if outcome.error is None else type(outcome.error).__name__
    all_fired = {None: True, "NeverFired": False}.get(kind)  # any other failure ended the run before this check
    if any(warning.startswith(NEVER_FIRED) for warning in outcome.warnings):
        all_fired = False
    # An optional fault may have no effect. The page then counts the faults instead, so that it agrees with its table.
    faults = [fault for fault in outcome.world.faults if not fault.muted] if outcome.world else []
    is_shown = all_fired is False or (bool(faults) and all(fault.fired or fault.asked for fault in faults))
    return [
        {"name": "no unhandled error in a node", "held": kind != "NodeFailed"},
        *([{"name": "every requested fault took effect", "held": all_fired}] if is_shown else []),
        {"name": "all checks of the scenario", "held": kind is None},
    ]


def _meaning(fault: Fault) -> str:
    """Return in words what the text of a network fault says in signs, or ""."""
    head, _, rest = fault.text.partition(" ")
    if fault.kind in _DIRECTED and head.count(">") == 1:
        return _DIRECTED[fault.kind].format(*head.replace(",", ", ").split(">"))
    if fault.kind == "partition" and head == "ring":
        return "each reaches only its nearest neighbours in this ring"
    if fault.kind not in ("partition", "flapping", "reset") or "|" not in head:
        return ""
    sides = " and ".join(f"({side.replace(',', ', ')})" if "," in side else side for side in head.split("|"))
    if fault.kind == "reset":
        return f"the connections between {sides} are reset"
    if fault.kind == "flapping":
        return f"{sides} cannot reach each other, again and again"
    if rest.startswith("over "):
        return f"{sides} cannot reach each other, but both reach {rest.removeprefix('over ').replace(',', ', ')}"
    return f"{sides} cannot reach each other"


def _affected_nodes(text: str, names: Sequence[str]) -> list[list[int]]:
    """Parse the text of a fault, and return the numbers of its nodes, grouped by partition."""
    node_numbers = {name: number for number, name in enumerate(names)}
    if text.startswith("ring ") and len(names) >= RING_MIN:
        return [[node_numbers[name]] for name in text.removeprefix("ring ").split("~") if name in node_numbers]
    head = text.split(" ", 1)[0]
    sides = [
        [node_numbers[name] for name in re.split(r"[,]", side) if name in node_numbers]
        for side in re.split(r"[|>]", head)
    ]
    return [side for side in sides if side]


def _readable(text: str, names: dict[str, str]) -> str:
    """Replace the node ids in ``text`` with the names of their machines."""
    return re.sub(r"NodeId\(([a-z2-7]{8})\)|\b[a-z2-7]{8}\b|[a-z2-7]{40,}", lambda found: _name(found, names), text)


def _name(found: re.Match[str], names: dict[str, str]) -> str:
    text = found[1] or found[0]
    for node_id, name in names.items():
        if text[:40] == node_id[: min(40, len(text))]:
            return name if len(text) <= len(node_id) else f"{name}·{text[-4:]}"
    return found[0]


def _parse_trace(
    lines: Iterable[str], names: Sequence[str], texts: _TextTable, recorder: Recorder
) -> tuple[list[_MessageRow], list[_EventRow], list[Any]]:
    """Return the messages and events of a trace, and for each node the times at which it started and stopped."""
    node_numbers = {name: number for number, name in enumerate(names)}
    messages: list[_MessageRow] = []
    events: list[_EventRow] = []
    lives: list[list[list[Any]]] = [[] for _ in names]
    under_way: dict[tuple[str, str], deque[int]] = {}
    for line in lines:
        when, source, text = line.split(" ", 2)
        at = int(when) // 1000
        what, _, rest = text.partition(" ")
        sender, arrow, receiver = source.partition(">")
        if arrow and sender in node_numbers and receiver in node_numbers:
            if what == "send" and rest.rsplit(" ", 2)[0] in recorder.traffic.labels:
                continue  # recorded as whole requests, not as packets
            if what in ("send", "datagram"):
                size = int(rest.split(" ")[-2])
                under_way.setdefault((source, rest), deque()).append(len(messages))
                kind, words = recorder.message_texts.get(
                    (source, rest), ("upkeep", "") if what == "send" else (what, what)
                )
                number = texts.number(_readable(words, recorder.names) or rest.rsplit(" ", 2)[0])
                messages.append(
                    _MessageRow(
                        at, -1, node_numbers[sender], node_numbers[receiver], size, number, MESSAGES.index(kind)
                    )
                )
            elif what in ("recv", "heard") and under_way.get((source, rest)):
                message = messages[under_way[source, rest].popleft()]
                message.took = at - message.at
            elif what == "open":
                events.append(_EventRow(at, "open", node_numbers[sender], texts.number(text)))
        elif source in node_numbers:
            node = node_numbers[source]
            if what in _LIVES:
                lives[node].append([at, what])
                kind = what if what in ("crash", "kill") else "life"
            elif what == "child":
                kind = "life"
            elif " commit " in text:
                kind = "commit"
            else:
                kind = "note"
            events.append(_EventRow(at, kind, node, texts.number(text)))
        elif not arrow:
            events.append(_EventRow(at, "world", -1, texts.number(text)))
    return messages, events, lives
