"""Writes the report of a run: one HTML file that needs no network and no server.

Everything a node, a peer or a story made goes in as data, never as markup: JSON with ``<``, ``>`` and ``&`` escaped,
put on the page by ``textContent`` and on a canvas. A content security policy lets only the page's own script run.
"""

from __future__ import annotations

import base64
import hashlib
import json
import re
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path
from typing import Any

from sim.base.assertions import describe_failure, failing_line
from sim.base.faults import Fault
from sim.base.shapes import RING_MIN
from sim.chaos.draws import OF_CONNECTIONS
from sim.loop.clock import EPOCH
from sim.outcome import Outcome
from sim.scenario import Scenario
from sim.sockets.kernel import OUTSIDER
from sim.tools.cause import Cause, cause_of, kept_faults, likely_cause
from sim.tools.record import OF_A_PROCESS, Recorder
from sim.tools.taps.timeline import EVENTS_MAX, Event
from sim.tools.taps.traffic import Message
from sim.trouble import NEVER_FIRED

TEMPLATE = Path(__file__).with_name("report.html")
MESSAGES_MAX = 400_000  # how many were left out is said on the page
MESSAGES = ("write", "message", "upkeep", "datagram", "http")  # kinds, as the page numbers them
UPKEEP = frozenset({"upkeep", "datagram", "fact", "commit", "open"})
_LIFE_KINDS = ("crash", "kill", "life")
_LIVES = frozenset({"start", "crash", "kill", "exit", "pause", "resume"})


class _Texts:
    """Each text once, by number."""

    def __init__(self) -> None:
        self.numbers: dict[str, int] = {}

    def number(self, text: str) -> int:
        return self.numbers.setdefault(text, len(self.numbers))


def page(data: dict[str, Any]) -> str:
    """The template with ``data`` in it."""
    html = TEMPLATE.read_text(encoding="utf-8")
    script = re.search(r"<script>(.*?)</script>", html, re.S)
    assert script is not None
    digest = base64.b64encode(hashlib.sha256(script[1].encode()).digest()).decode()
    return html.replace("SCRIPT-HASH", f"sha256-{digest}", 1).replace("REPORT-DATA", inert(data), 1)


def inert(data: Any) -> str:
    """JSON that no HTML parser sees markup in, whatever strings it holds."""
    text = json.dumps(data, ensure_ascii=False, separators=(",", ":"))
    for char in "<>&\u2028\u2029":
        text = text.replace(char, f"\\u{ord(char):04x}")
    return text.encode("utf-8", "backslashreplace").decode("utf-8")  # half a surrogate pair is shown as its number


def data_of(told: Scenario, outcome: Outcome, recorder: Recorder, again: str) -> dict[str, Any]:
    """Everything the page shows, as plain values: times in us, nodes, kinds and texts by number."""
    world = outcome.world
    assert world is not None
    names = [each.name for each in world.nodes]
    sent = recorder.traffic.messages
    recorded = recorder.timeline.events
    has_outsider = any(OUTSIDER[0] in (message.sender, message.receiver) for message in sent)
    if has_outsider:
        names.append(OUTSIDER[0])
    known = {name: number for number, name in enumerate(names)}
    texts = _Texts()
    messages, events, lives = _told(outcome.lines, names, texts, recorder)
    if has_outsider:
        lives[-1].append([0, "start"])
    messages += [_row(message, known, texts) for message in sent]
    unhandled = recorder.failures.event_of(outcome.error)
    for event in filter(None, [*recorded, unhandled]):
        text = _readable(event.text, recorder.names)
        events.append([event.at // 1000, event.kind, known.get(event.machine, -1), texts.number(text)])
    ends = {texts.number(word) for word in ("crash", "kill", "exit", "pause")}
    events.sort(key=lambda row: (row[1] == "loss", row[3] in ends))  # in an instant, they follow what the program did
    _name_faults(events, [fault for fault in world.faults if not fault.muted], known, texts, recorder)
    skipped = (
        _trim(messages, MESSAGES_MAX, lambda row: MESSAGES[row[6]] in UPKEEP) + recorder.traffic.count - len(sent),
        _trim(events, EVENTS_MAX, lambda row: row[1] in UPKEEP) + recorder.timeline.count - len(recorded),
    )
    requests = [Event(message.at, "http", message.sender, "") for message in sent]
    cause = likely_cause(world, sorted([*recorded, *requests], key=lambda event: event.at), unhandled)
    looks = {
        name: [
            [
                each.at // 1000,
                each.error // 1000,
                *map(texts.number, (each.clock, each.digest, each.value, each.members)),
            ]
            for each in rows
        ]
        for name, rows in recorder.looks.items()
    }
    return {
        "name": told.name, "moral": told.moral, "seed": str(outcome.seed), "held": outcome.error is None,
        "broke": _failure(outcome, cause, known), "again": again,
        "seconds": outcome.seconds, "hash": outcome.trace_hash, "epoch": EPOCH // 1000, "settings": world.settings(),
        "findings": [*outcome.findings, *outcome.warnings],
        "stats": {key: value for key, value in outcome.stats.items() if isinstance(value, dict) and key != "faults"},
        "demands": [
            {"name": each.name, "at": each.began // 1000, "within": each.within, "held": each.held, "took": each.took}
            for each in world.demands
        ],
        "ends": _ends(outcome),
        "faults": [
            {
                "key": each.key, "kind": each.kind, "text": each.text, "from": each.began // 1000,
                "to": None if each.ended is None else each.ended // 1000, "fired": each.fired, "muted": each.muted,
                "nodes": _about(each.text, names),
            }
            for each in world.faults
        ],
        "nodes": names, "lives": lives, "looks": [looks.get(name, []) for name in names],
        "messages": list(map(list, zip(*messages, strict=True))) or [[], [], [], [], [], [], []],
        "events": list(map(list, zip(*events, strict=True))) or [[], [], [], []],
        "texts": list(texts.numbers), "skipped": [*skipped, recorder.left_out],
        "operations": len(world.operations),
    }  # fmt: skip


def _failure(outcome: Outcome, cause: Cause, known: dict[str, int]) -> dict[str, Any] | None:
    if outcome.error is None or outcome.world is None:
        return None

    def moment(cause: Cause) -> dict[str, Any]:
        return {"at": cause.at // 1000, "node": known.get(cause.machine, 0), "why": cause.why}

    line = failing_line(outcome.error)
    return {
        "what": describe_failure(outcome.error),
        "context": outcome.context(),
        "line": None if line is None else line._asdict(),
        "cause": moment(cause),
        "kept": [{**moment(cause_of(fault)), "source": fault.source_line} for fault in kept_faults(outcome.world)],
    }


def _name_faults(
    events: list[list[Any]], faults: Sequence[Fault], known: dict[str, int], texts: _Texts, recorder: Recorder
) -> None:
    """Put the place in the source into the rows of crashes, kills and pauses, and add rows for connections."""
    words = list(texts.numbers)
    rows = {(row[0], row[2], words[row[3]].partition(" ")[0]): row for row in events if row[1] in _LIFE_KINDS}
    for fault in faults:
        at, node = fault.began // 1000, known.get(cause_of(fault).machine, -1)
        text = f"{fault.kind} {fault.text}"
        if fault.source_line:
            text += f": {fault.source_line}"
        elif waits := recorder.waits.get(fault):
            text += f", while it waited at {waits}"
        if fault.kind in OF_A_PROCESS and (row := rows.get((at, node, fault.kind))) is not None:
            row[3] = texts.number(text)
        elif fault.kind in OF_CONNECTIONS and fault.fired:
            events.append([at, "fault", node, texts.number(text)])


def _row(message: Message, known: dict[str, int], texts: _Texts) -> list[int]:
    at = message.at // 1000
    took = -1 if message.arrived is None else message.arrived // 1000 - at
    ends = known[message.sender], known[message.receiver]
    return [at, took, *ends, message.size, texts.number(message.text), MESSAGES.index(message.kind)]


def _trim(rows: list[Any], limit: int, is_upkeep: Callable[[Any], bool]) -> int:
    """Sort by time and keep at most ``limit``. The oldest upkeep is dropped first. Returns how many were dropped."""
    excess = max(0, len(rows) - limit)
    if excess:
        rows.sort(key=lambda row: (not is_upkeep(row), row[0]))
        del rows[:excess]
    rows.sort(key=lambda row: row[0])
    return excess


def _ends(outcome: Outcome) -> list[dict[str, Any]]:
    """What every world demands when it ends."""
    kind = None if outcome.error is None else type(outcome.error).__name__
    bit = {None: True, "NeverFired": False}.get(kind)  # any other failure ended the run before that was asked
    if any(warning.startswith(NEVER_FIRED) for warning in outcome.warnings):
        bit = False
    return [
        {"name": "no error in a node that nobody handled", "held": kind != "NodeFailed"},
        {"name": "every fault asked for took effect", "held": bit},
        {"name": "all that the story checks", "held": kind is None},
    ]


def _about(text: str, names: Sequence[str]) -> list[list[int]]:
    """The nodes a fault is about, by side, read from its own text."""
    known = {name: number for number, name in enumerate(names)}
    if text.startswith("ring ") and len(names) >= RING_MIN:
        return [[known[name]] for name in text.removeprefix("ring ").split("~") if name in known]
    head = text.split(" ", 1)[0]
    sides = [[known[name] for name in re.split(r"[,]", side) if name in known] for side in re.split(r"[|>]", head)]
    return [side for side in sides if side]


def _readable(text: str, names: dict[str, str]) -> str:
    """Ids of this world's nodes by their names."""
    return re.sub(r"NodeId\(([a-z2-7]{8})\)|\b[a-z2-7]{8}\b|[a-z2-7]{40,}", lambda found: _name(found, names), text)


def _name(found: re.Match[str], names: dict[str, str]) -> str:
    text = found[1] or found[0]
    for known, name in names.items():
        if text[:40] == known[: min(40, len(text))]:
            return name if len(text) <= len(known) else f"{name}·{text[-4:]}"
    return found[0]


def _told(
    lines: Iterable[str], names: Sequence[str], texts: _Texts, recorder: Recorder
) -> tuple[list[Any], list[Any], list[Any]]:
    """Messages (sent, took or -1, sender, receiver, size, text, kind), events (at, kind, node, text), lives by node."""
    known = {name: number for number, name in enumerate(names)}
    messages: list[list[int]] = []
    events: list[list[Any]] = []
    lives: list[list[list[Any]]] = [[] for _ in names]
    under_way: dict[tuple[str, str], deque[int]] = {}
    for line in lines:
        when, source, text = line.split(" ", 2)
        at = int(when) // 1000
        what, _, rest = text.partition(" ")
        sender, arrow, receiver = source.partition(">")
        if arrow and sender in known and receiver in known:
            if what == "send" and rest.rsplit(" ", 2)[0] in recorder.traffic.labels:
                continue  # recorded as whole requests, not as packets
            if what in ("send", "datagram"):
                size = int(rest.split(" ")[-2])
                under_way.setdefault((source, rest), deque()).append(len(messages))
                kind, words = recorder.said.get((source, rest), ("upkeep", "") if what == "send" else (what, what))
                number = texts.number(_readable(words, recorder.names) or rest.rsplit(" ", 2)[0])
                messages.append([at, -1, known[sender], known[receiver], size, number, MESSAGES.index(kind)])
            elif what in ("recv", "heard") and (sent := under_way.get((source, rest))):
                message = messages[sent.popleft()]
                message[1] = at - message[0]
            elif what == "open":
                events.append([at, "open", known[sender], texts.number(text)])
        elif source in known:
            node = known[source]
            if what in _LIVES:
                lives[node].append([at, what])
                events.append([at, what if what in ("crash", "kill") else "life", node, texts.number(text)])
            elif " commit " in text:
                events.append([at, "commit", node, texts.number(text)])
            else:
                events.append([at, "note", node, texts.number(text)])
        elif not arrow:
            events.append([at, "world", -1, texts.number(text)])
    return messages, events, lives
