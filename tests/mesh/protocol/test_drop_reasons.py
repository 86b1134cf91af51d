"""Why something was dropped: identifiers that stay, each with an explanation."""

from __future__ import annotations

import re

from gossamer.mesh.protocol.facts import Dropped
from gossamer.mesh.protocol.reasons import DropReason


def test_identifiers_are_plain_and_each_has_a_sentence() -> None:
    for each in DropReason:
        assert re.fullmatch("[a-z_]+", each) and each.text and each.name == each.upper()


def test_the_event_says_it_in_words_and_in_plain_values() -> None:
    fact = Dropped(DropReason.NO_ROUTE, 3)
    assert fact.line() == f"message.dropped reason=no_route count=3 ({DropReason.NO_ROUTE.text})"
    assert fact.fields() == {"reason": "no_route", "count": 3} and type(fact.fields()["reason"]) is str
