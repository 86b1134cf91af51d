"""``gossamer top``: nodes, agents and tasks of the mesh, live."""

import asyncio
from collections import Counter
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import click

from gossamer.mesh.cli.input.options import client_of, command, node_options
from gossamer.mesh.cli.input.times import read_since
from gossamer.mesh.cli.output.printer import Output

RECENT = "1h"  # finished tasks count only if they were submitted within this time
ACTIVE = ("initializing", "processing", "checkpointing")


@command()
@click.option("--every", type=click.FloatRange(min=0.2, max=3600), default=2.0, show_default=True, help="Seconds.")
@click.option("--once", is_flag=True, help="Print once and exit.")
@node_options
def top(every: float, once: bool, data: Path | None, mesh: str | None, as_json: bool) -> None:
    """Show nodes, agents, and tasks that run and wait, until Ctrl-C.

    Tasks that have ended are counted only if they were submitted within the last hour.

    The JSON has the keys nodes, tasks and ended_per_s.
    """
    out = Output(json=as_json)
    with client_of(data, mesh) as client, suppress(KeyboardInterrupt):
        for seen in views(client, every):
            if not (once or as_json):
                click.clear()
            show(out, seen)
            if once:
                return


def views(client: Any, every: float) -> Iterator[dict[str, Any]]:
    """Yield a snapshot every ``every`` seconds. ``ended_per_s`` is the rate of tasks that ended since the last one."""
    ended: set[str] | None = None
    were_open: set[str] = set()
    while True:
        members = client.ask("members")
        agents = client.ask("agents")
        lists = client.ask("task-list", is_open=True), client.ask("task-list", since_ms=read_since(RECENT))
        tasks = {each["id"]: each for found in lists for each in found["tasks"]}.values()
        over = {each["id"] for each in tasks if each["state"] in ("completed", "failed", "canceled", "rejected")}
        are_open = {each["id"] for each in tasks} - over
        if not any(found["silent"] for found in lists):
            over |= were_open - are_open  # an older task is in neither list once it has ended
        active = Counter(each["node"] for each in tasks if each["state"] in ACTIVE)
        yield {
            "nodes": [
                {"name": each["name"], "state": each["state"], "rtt_ms": each["rtt_ms"], "tasks": active[each["name"]],
                 "agents": sorted(one["name"] for one in agents if one["node"]["id"] == each["id"])}
                for each in members if each["state"] != "left"
            ],
            "tasks": [
                {"name": name, **Counter(each["state"] for each in tasks if each["name"] == name)}
                for name in sorted({each["name"] for each in tasks})
            ],
            "ended_per_s": 0.0 if ended is None else round(len(over - ended) / every, 1),
        }  # fmt: skip
        ended = over
        were_open = are_open
        asyncio.run(asyncio.sleep(every))


def show(out: Output, seen: dict[str, Any]) -> None:
    if out.json:
        out.value(seen)
        return
    nodes = [{**each, "agents": ", ".join(each["agents"])} for each in seen["nodes"]]
    out.table(nodes, ("name", "state", "rtt_ms", "agents", "tasks"))
    if seen["tasks"]:
        states = list(dict.fromkeys(state for each in seen["tasks"] for state in each if state != "name"))
        out.note("")
        out.table([dict.fromkeys(states, 0) | each for each in seen["tasks"]], ("name", *states))
        out.note(f"\n{seen['ended_per_s']:g} tasks ended per second. Ended tasks count if submitted within {RECENT}.")
