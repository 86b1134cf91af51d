"""Commands that run agents and call them. Slow imports are deferred, so that help answers at once."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path
from typing import Any

import click

from mesh.cli.node_commands import up
from mesh.cli.options import PathName, client_of, command, node_options
from mesh.cli.output import Output

_namespace_option = click.option("--namespace", default="default", show_default=True, help="Namespace of the agents.")


@command(params=[click.Argument(["file"], type=PathName(dir_okay=False)), *up.params])
def run(file: Path, **options: Any) -> None:
    """Run a node with the agents that FILE.py defines, or all agents of a crew (CREW.toml), until Ctrl-C.

    It takes the options of `gossamer up`. Run the same file on several machines to have several providers: calls are
    spread over them, and continue when one fails.
    """
    if file.suffix == ".toml":
        import asyncio

        from mesh.cli.crew import run as run_crew

        grace_s = options.pop("grace")
        asyncio.run(run_crew(file, _as_typed(options), grace_s))
        return
    from mesh.cli.program import agents_in

    assert up.callback is not None
    up.callback(agents=agents_in(file), **options)


def _as_typed(options: dict[str, Any]) -> list[str]:
    """The options for each process of a crew. Raises ``UsageError`` for those that only one process can have."""
    for only in ("name", "data", "listen", "a2a", "mcp"):
        if options.pop(only) is not None:
            raise click.UsageError(f"a crew has several nodes: give no {only.upper() if only == 'name' else only}")
    typed = []
    for each in up.params:
        value = options.get(each.name or "")
        if isinstance(each, click.Option) and value not in (None, False, (), each.default):
            values = value if isinstance(value, tuple) else [value]
            typed += [word for one in values for word in ([each.opts[0]] if one is True else [each.opts[0], str(one)])]
    return typed


@command()
@click.option("--capability", default=None, help="Only agents that offer this capability.")
@click.option("--type", "kind", default=None, help="Only agents of this type.")
@click.option("--tag", default=None, help="Only agents with this tag.")
@click.option("--namespace", default=None, help="Only agents in this namespace.")
@node_options
def agents(
    capability: str | None, kind: str | None, tag: str | None, namespace: str | None, data: Path | None,
    mesh: str | None, as_json: bool,
) -> None:  # fmt: skip
    """List the agents of all nodes, their capabilities and their tasks."""
    with client_of(data, mesh) as client:
        rows = client.ask("agents", capability=capability, type=kind, tag=tag, namespace=namespace)
    shown = [
        {**row, "node": row["node"]["name"], "capabilities": ", ".join(row["capabilities"]),
         "tasks": ", ".join(row["tasks"]),
         "callers": "all" if row["callers"] is None else ", ".join(row["callers"]),
         "state": row["state"] if row["ready"] or row["state"] != "active" else "not ready"}
        for row in rows
    ]  # fmt: skip
    Output(json=as_json).table(shown, ("name", "node", "state", "callers", "capabilities", "tasks"), full=rows)


@command()
@click.argument("action", type=click.Choice(("ls",)), default="ls")
@click.option("--namespace", "-n", default="default", show_default=True, help="Namespace of the agents.")
@node_options
def pool(action: str, namespace: str, data: Path | None, mesh: str | None, as_json: bool) -> None:
    """List the capabilities of all agents: how many offer each, their running calls and free places."""
    with client_of(data, mesh) as client:
        rows = client.ask("pools", namespace=namespace)
    Output(json=as_json).table(rows, ("capability", "size", "ready", "running", "free"), full=rows)


@command()
@click.argument("capability")
@click.argument("value", default="{}")
@click.option("--stream", "is_stream", is_flag=True, help="Print each item that the agent yields, as it arrives.")
@click.option(
    "--explain", "is_explained", is_flag=True, help="Call nothing. Show which agents would be asked, and why."
)
@click.option("--version", default=None, help="Only this version of the capability.")
@click.option(
    "--agent", default=None, help="Only agents with this name. CAPABILITY may then be any of their functions."
)
@click.option(
    "--timeout", type=click.FloatRange(min=0.001, max=86_400), default=30.0, show_default=True, help="In seconds."
)
@click.option(
    "--retries", type=click.IntRange(min=0, max=100), default=None,
    help="Times to retry on another agent when the answer is lost. The call may then run twice.",
)  # fmt: skip
@_namespace_option
@node_options
def call(
    capability: str, value: str, is_stream: bool, is_explained: bool, version: str | None, agent: str | None,
    timeout: float, retries: int | None, namespace: str, data: Path | None, mesh: str | None, as_json: bool,
) -> None:  # fmt: skip
    """Call any agent that offers CAPABILITY, and print its answer.

    VALUE has the arguments by name: gossamer call translate '{"text": "hello"}'
    """
    from mesh.cli.values import parse

    out = Output(json=as_json)
    wanted = {
        "capability": capability, "arguments": parse(value), "version": version, "namespace": namespace, "agent": agent,
    }  # fmt: skip
    with client_of(data, mesh) as client:
        if is_explained:
            columns = ("agent", "node", "score", "performance", "match", "free", "reason")
            out.table(client.ask("explain-call", **wanted), columns)
            return
        if not is_stream:
            out.value(client.ask("call", wait=timeout + 5, timeout=timeout, retries=retries, **wanted))
            return
        with suppress(KeyboardInterrupt):
            for item in client.stream("call-stream", **wanted):
                if isinstance(item, str) and not as_json:
                    out.piece(item)
                else:
                    out.value(item)


@command()
@click.argument("member", required=False)
@click.option("--end", is_flag=True, help="Accept calls again.")
@click.option(
    "--timeout", type=click.FloatRange(min=0.001, max=86_400), default=300.0, show_default=True,
    help="Seconds to wait for running calls.",
)  # fmt: skip
@node_options
def drain(
    member: str | None, end: bool, timeout: float, data: Path | None, mesh: str | None, as_json: bool
) -> None:  # fmt: skip
    """Let the agents of MEMBER (default: this node) finish their calls and accept no new ones.

    The command returns when the last call has ended. The node stays a member; its agents are listed as in maintenance.
    """
    with client_of(data, mesh) as client:
        client.ask("drain", wait=timeout + 5, member=member, end=end, timeout=timeout)
    Output(json=as_json).value(True, "accepts calls again" if end else "drained: no call is running")
