"""``gossamer mcp``. Slow imports are deferred, so that help answers at once."""

import logging
from pathlib import Path

import click

from gossamer.mesh.cli.input.options import PathName, client_of, command
from gossamer.mesh.cli.output.printer import complain
from gossamer.mesh.control.errors import ControlError, NoNode


@command()
@click.option("--namespace", default="default", show_default=True, help="Namespace of the agents.")
@click.option("--mesh", default=None, help="Only a node of this mesh.")
@click.option(
    "--data", type=PathName(), metavar="NODE", default=None, envvar="GOSSAMER_DATA",
    help="Name or data directory of the node, if several run here.",
)  # fmt: skip
def mcp(namespace: str, data: Path | None, mesh: str | None) -> None:
    """Offer the agents of the mesh as tools, on standard input and output.

    For editors and assistants that speak MCP: give them `gossamer mcp` as the command of a server.
    """
    import asyncio

    from gossamer.mesh.control.machine.connection import connect_relocated

    try:
        client = client_of(data, mesh)
    except NoNode as absent:  # MCP clients pass on only a few variables, and XDG_STATE_HOME is not among them
        client = connect_relocated(data, mesh, absent)
    with client:
        folder = client.data
    asyncio.run(serve_stdio(folder, namespace))


async def serve_stdio(data: Path, namespace: str) -> None:
    """Answer an MCP client on standard input and output, with the agents that the node of ``data`` knows."""
    from gossamer.mesh.integrations.gateway.cli.endpoints import load_gateway

    load_gateway("mcp")  # names the extra, if that is missing
    from gossamer.mesh.integrations.mcp.cli.node_access import ControlAccess
    from gossamer.mesh.integrations.mcp.server import ToolServer

    logging.getLogger("mcp").setLevel(logging.ERROR)
    log = logging.getLogger("gossamer.gateway")  # clients keep standard error, so the ids of tasks outlast this process
    log.setLevel(logging.INFO)
    log.addHandler(logging.StreamHandler())
    access = ControlAccess(data, namespace)
    try:
        await ToolServer(lambda _: access, name="gossamer").run_stdio()
    except ControlError as failed:
        complain(failed.text, failed.remedy)
