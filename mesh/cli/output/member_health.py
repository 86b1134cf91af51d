"""Formats the health columns of ``gossamer members``."""

from collections.abc import Mapping
from typing import Any

from gossamer.mesh.base.sizes import show_size

HEALTH_KEYS = ("behind", "disk", "keeper", "last_seen_s", "release", "retired")
UNKNOWN_MACHINE = {"allows_exec": False, "cores": None, "load": None, "free_bytes": None}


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


def machine_cells(member: Mapping[str, Any]) -> dict[str, str]:
    """Return the cells for the keys of ``UNKNOWN_MACHINE``."""
    return {
        "exec": "yes" if member["allows_exec"] else "no",
        "load": "" if member["load"] is None else f"{member['load']:.1f}/{member['cores']}",
        "free": "" if member["free_bytes"] is None else show_size(member["free_bytes"]),
    }


def _roughly(seconds: float) -> str:
    for unit_s, name in ((86_400, "d"), (3600, "h"), (60, "min")):
        if seconds >= unit_s:
            return f"{seconds // unit_s:.0f} {name}"
    return f"{seconds:.0f} s"
