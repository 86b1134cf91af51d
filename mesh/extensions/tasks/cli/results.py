"""Reads the result that a person gives to ``gossamer task resolve``."""

from __future__ import annotations

from typing import Any

from mesh.control.errors import Misused
from mesh.extensions.agents.cli.arguments import Reading, read_option
from mesh.extensions.tasks.journal.values import ValueUnfit, check_answer


def read_result(text: str, schema: Any, step: str) -> Reading:
    """Read the result of ``step``, whose ``schema`` may be None. Raises ``Misused`` and ``ValueUnreadable``."""
    reading = read_option(text, "--result", schema)
    try:
        check_answer(schema, reading.value, remedy="give a value of the type that the step returns")
    except ValueUnfit as wrong:
        raise Misused(f"this is no result of the step {step!r}: {wrong}", "nothing was sent") from None
    return reading
