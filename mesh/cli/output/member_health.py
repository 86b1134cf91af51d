"""Formats the health columns of ``gossamer members``."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

HEALTH_KEYS = ("behind", "disk", "keeper", "last_seen_s", "release", "retired")


def is_finished(member: Mapping[str, Any]) -> bool:
    """Whether a member has left and had no disk, like a finished script."""
    return member["state"] == "left" and member["disk"] == "none" and not member.get("revoked")


def health_cells(member: Mapping[str, Any]) -> dict[str, str]:
    """Return the state, keeper and notes of a row of the request "members"."""
    notes = []
    if member["disk"] == "full":
        notes.append("disk full")
    if member["state"] != "alive":
        if member["last_seen_s"] is not None:
            notes.append(f"last seen {_roughly(member['last_seen_s'])} ago")
    elif behind := member["behind"]:
        notes.append(f"{behind:,} {'change' if behind == 1 else 'changes'} behind")
    elif behind is None and member["rtt_ms"] != 0:  # only this node has 0
        notes.append("lag unknown")
    return {
        "state": "retired" if member["retired"] and not member.get("revoked") else member["state"],
        "keeper": {True: "yes", False: "no", None: ""}[member["keeper"]],
        "notes": ", ".join(notes),
    }


def _roughly(seconds: float) -> str:
    for unit_s, name in ((86_400, "d"), (3600, "h"), (60, "min")):
        if seconds >= unit_s:
            return f"{seconds // unit_s:.0f} {name}"
    return f"{seconds:.0f} s"
