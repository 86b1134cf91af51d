"""What ``gossamer up`` prints while it runs: programs get every fact, people what concerns them, once."""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import Any

import pytest

from gossamer.mesh.cli.output import event_lines
from gossamer.mesh.core.diagnosis import Finding
from gossamer.mesh.protocol.facts import Fact, MemberDown, MemberSuspect, MemberUp, PartitionSuspected, PeerRefused
from gossamer.transport.identity import NodeId
from tests.mesh.cli.fake_node import ME, OTHER, FakeNode

BOB = NodeId(bytes(range(2, 34)))


class Printed:
    """In the place of the lines."""

    def __init__(self) -> None:
        self.events: list[dict[str, Any]] = []
        self.texts: list[str] = []

    def event(self, fields: dict[str, Any], text: str | None) -> None:
        self.events.append(fields)
        self.texts += [] if text is None else [text]

    def say(self, text: str) -> None:
        self.texts.append(text)


async def told(*facts: Fact) -> Printed:
    async def happen() -> AsyncIterator[Fact]:
        for fact in facts:
            yield fact

    printed: Any = Printed()
    await event_lines.EventPrinter(FakeNode(), printed).print_events(happen())  # type: ignore[arg-type]
    printed.events, printed.texts = printed.events[1:], printed.texts[1:]  # whom it knew already
    return printed  # type: ignore[no-any-return]


async def test_a_doubt_that_passes_is_for_programs_only() -> None:
    printed = await told(
        MemberUp(BOB, "ben", 1), MemberSuspect(BOB, ME), MemberUp(BOB, "ben", 2), MemberDown(BOB, "ben", "left")
    )
    assert [each["state"] for each in printed.events] == ["alive", "suspect", "alive", "left"]
    assert [each.partition(" (")[0] for each in printed.texts] == ["alive: ben", "left: ben"]


async def test_a_refusal_is_told_once_with_its_remedy() -> None:
    again = [PeerRefused(f"10.0.0.9:{port}", "wrong-secret", BOB) for port in (40000, 40001)]
    printed = await told(*again, PeerRefused("10.0.0.9:1", "unexpected-peer", BOB), PartitionSuspected((OTHER,), (ME,)))
    assert len(printed.events) == 4
    refusal, cut = printed.texts
    assert refusal.startswith(f"refused: node {BOB.short} at 10.0.0.9: it has another secret — copy the secret file")
    assert cut == "possible network partition: lost bob \\x1b[31m; reachable ann"


async def test_who_is_alone_is_told_why(monkeypatch: pytest.MonkeyPatch) -> None:
    async def diagnosis(node: FakeNode) -> list[Finding]:
        return [Finding("bad", "no other member is alive"), Finding("bad", "no multicast", "name one")]

    monkeypatch.setattr(event_lines, "diagnosis", diagnosis)
    monkeypatch.setattr(event_lines, "ALONE_S", 0)
    printed: Any = Printed()
    await event_lines.EventPrinter(FakeNode(), printed).explain_if_alone()  # type: ignore[arg-type]
    assert printed.texts == ["no other node found yet: no multicast — name one"]
