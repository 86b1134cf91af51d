"""How ``gossamer task resolve`` reads a result."""

from __future__ import annotations

from decimal import Decimal
from typing import Any

import pytest

from gossamer.mesh.control.errors import Misused
from gossamer.mesh.extensions.agents.cli.arguments import Input
from gossamer.mesh.extensions.agents.cli.schemas import Expected
from gossamer.mesh.extensions.tasks.cli.commands import read_result
from gossamer.mesh.extensions.tasks.journal import values


def read(text: str, returns: Any) -> Any:
    reading = read_result(text, values.answer_schema(returns), "pay")
    return values.decode(values.encode(reading.value), returns)


@pytest.mark.parametrize("value", ["12345", "1.10", "False", "true", "a=b", "", False, 7, Decimal("19.90")])
def test_a_printed_value_is_read_as_its_type(value: Any) -> None:
    assert repr(read(str(value), type(value))) == repr(value)


@pytest.mark.parametrize(("text", "returns"), [("x", int), ('["a"]', list[int]), ("False", Any), ("None", str | None)])
def test_a_wrong_or_doubtful_result_is_refused(text: str, returns: Any) -> None:
    with pytest.raises(Misused):
        read(text, returns)


def test_a_doubtful_answer_stays_a_text_with_a_warning() -> None:
    reading = Input(["False"]).as_answer(Expected(), "the question")
    assert reading.value == "False" and "write false" in reading.warnings[0][1]


@pytest.mark.parametrize("returns", [bytes, bytes | None])
def test_a_word_is_not_silently_read_as_base64(returns: Any) -> None:
    assert read('{"$bytes": "cGFpZA=="}', returns) == read('"cGFpZA=="', returns) == b"paid"
    with pytest.raises(Misused, match="Base64"):
        read("paid", returns)
    reading = Input(["paid"]).as_answer(Expected.of(values.answer_schema(returns)), "the question")
    assert "$bytes" in reading.warnings[0][1]
