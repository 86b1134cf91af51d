"""Reads the simulator's replay files of format 1, which releases up to 0.8 wrote."""

from typing import Any

FORMAT_1 = "gossamer replay 1"


def upgrade_replay(fields: dict[str, Any]) -> dict[str, Any]:
    """Return the fields of format 2 that repeat the run in a file of format 1.

    A seed then drew its thread switches by line numbers, and no storm unless the scenario's name asked for one.
    """
    return {**fields, "preempts_by": "numbers", "storm": False}
