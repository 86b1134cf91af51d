"""Merges the members' reports of their links into one graph of the mesh, for the live page. This does no I/O."""

from collections.abc import Mapping, Sequence
from typing import Annotated, Any

import msgspec
from msgspec import Meta

REPORTED_MAX = 4096  # links, and crashed members, in one report; further ones are left out

Id = Annotated[str, Meta(max_length=128)]
Milliseconds = Annotated[float, Meta(ge=0, le=1e9)]


class Report(msgspec.Struct, frozen=True):
    """What one member knows first hand: the round-trip time of each link, and whose process it saw end."""

    links: Annotated[dict[Id, Milliseconds], Meta(max_length=REPORTED_MAX)] = {}
    ended: Annotated[list[Id], Meta(max_length=REPORTED_MAX)] = []

    def as_body(self) -> dict[str, Any]:
        return msgspec.structs.asdict(self)


def picture(members: Sequence[Mapping[str, Any]], reports: Mapping[str, Report]) -> dict[str, Any]:
    """The ``members``, each with its ``condition`` and whether it ``reports``, and the links between present ones.

    The condition is the member's state, except for "down". That becomes "retired"; or "crashed", if a member saw its
    host close the link and refuse a new one; or else "unreachable", since it may still run behind a partition. The
    round-trip time of a link is the mean of what its ends report.

    One that has left may be retired too.
    A member without a disk counts as retired if a present one has its name, as after the restart of a bridge.
    """
    present = {each["id"] for each in members if each["state"] in ("alive", "suspect")}
    reports = {id: each for id, each in reports.items() if id in present}
    ended = {id for each in reports.values() for id in each.ended}
    times: dict[tuple[str, str], list[float]] = {}
    for one, report in reports.items():
        for other, rtt_ms in report.links.items():
            if other in present and other != one:
                times.setdefault((min(one, other), max(one, other)), []).append(rtt_ms)

    def condition(member: Mapping[str, Any]) -> str:
        if member["state"] == "left" and member["is_retired"]:
            return "retired"
        if member["state"] != "down":
            return str(member["state"])
        is_replaced = member.get("has_disk") is False and any(
            other["name"] == member["name"] for other in members if other["id"] in present
        )
        if member["is_retired"] or is_replaced:
            return "retired"
        return "crashed" if member["id"] in ended else "unreachable"

    return {
        "members": [{**each, "condition": condition(each), "reports": each["id"] in reports} for each in members],
        "links": [{"ends": [*ends], "rtt_ms": sum(each) / len(each)} for ends, each in sorted(times.items())],
    }
