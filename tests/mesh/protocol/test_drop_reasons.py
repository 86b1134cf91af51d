"""Why something was dropped: identifiers that stay, and the words of 0.1 that still count as the same."""

from __future__ import annotations

import json
import re

import pytest

from gossamer.mesh.protocol.facts import Dropped
from gossamer.mesh.protocol.reasons import DropCounts, DropReason


def test_identifiers_are_plain_and_each_has_a_sentence() -> None:
    for each in DropReason:
        assert re.fullmatch("[a-z_]+", each) and each.text and each.name == each.upper()
    formers = [name for each in DropReason for name in each.former]
    assert len({*formers, *DropReason}) == len(formers) + len(DropReason), "two reasons share a name"


def test_programs_of_the_first_release_find_their_words() -> None:
    counts = DropCounts({DropReason.INVALID_BODY: 2, DropReason.EXPIRED: 1})
    assert counts["another body"] == counts["invalid_body"] == counts.get("another body", 0) == 2
    assert "another body" in counts and "no handler" not in counts and counts.get("no handler", 0) == 0
    assert counts == {"another body": 2, "expired": 1} == counts and counts != {"another body": 2}
    assert json.loads(json.dumps(counts)) == {"invalid_body": 2, "expired": 1} and next(iter(counts)) == "invalid_body"
    with pytest.raises(KeyError):
        counts["no handler"]
    fact = Dropped(DropReason.NO_ROUTE, 3)
    assert fact.reason == "no way on" and fact.reason == "no_route" and fact.reason != "expired"
    match fact:
        case Dropped(reason="no way on"):
            pass
        case _:
            raise AssertionError("a program that matches on the former words does not find them")


def test_the_event_says_it_in_words_and_in_plain_values() -> None:
    fact = Dropped(DropReason.NO_ROUTE, 3)
    assert fact.line() == f"message.dropped reason=no_route count=3 ({DropReason.NO_ROUTE.text})"
    assert fact.fields() == {"reason": "no_route", "count": 3} and type(fact.fields()["reason"]) is str
