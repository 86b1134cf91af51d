"""What the tests of traces share."""

from __future__ import annotations

from typing import Any

from gossamer.mesh.extensions.observe.tracing.control import ShowTrace


def ancestry(spans: list[dict[str, Any]]) -> list[str]:
    """For each span the names from the top down to it, and its node: "call f > request f @n1"."""
    known = {each["span_id"]: each for each in spans}

    def path(span: dict[str, Any]) -> str:
        above = known.get(span["parent_id"])
        return span["name"] if above is None else f"{path(above)} > {span['name']}"

    return [f"{path(each)} @{each['node']}" for each in spans]


async def trace_of(node: Any, id: str) -> dict[str, Any]:
    return await ShowTrace(id).answer(node)
