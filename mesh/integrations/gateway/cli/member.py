"""``gossamer gateway``: a member that only answers A2A and MCP clients, beside a running node."""

import asyncio
import json
import logging
from contextlib import AsyncExitStack, suppress
from functools import partial
from pathlib import Path
from typing import Any

from gossamer.mesh.base.errors import MembersMissing
from gossamer.mesh.base.escaping import escape
from gossamer.mesh.cli.config.settings import DEFAULTS, Settings
from gossamer.mesh.cli.output.printer import EventLines, complain
from gossamer.mesh.cli.process.beside import (
    check_invited,
    check_secret_kept,
    listen_address,
    secret_source,
    watch_secret,
)
from gossamer.mesh.cli.process.service import report_ready, report_stopping
from gossamer.mesh.cli.process.stopping import handle_signals, stop_timeout_s
from gossamer.mesh.cli.process.up import main as run_until_left
from gossamer.mesh.cli.process.up import open_servers, print_urls, start_node, stop_node, surface
from gossamer.mesh.cli.process.up_options import UpOptions
from gossamer.mesh.control.errors import ControlError, Misused
from gossamer.mesh.control.machine import data_directories
from gossamer.mesh.control.machine.connection import is_running, running
from gossamer.mesh.integrations.gateway.cli.endpoints import Gateways
from gossamer.mesh.integrations.gateway.cli.plugin import GatewayPlugin

JOIN_S = 30.0
INVITATION = "invitation.json"  # in the gateway's data directory. It names the secret file, and has no secret


def main(
    invitation: dict[str, Any],
    secret_file: Path | None,
    *,
    as_json: bool,
    invite: str | None = None,
    merge: bool = False,
    consensus: str | None = None,
    settings: Settings = DEFAULTS,
    **gateways: Any,
) -> None:
    """Run a gateway node that joins with the settings of the node that gave the invitation."""
    wanted = Gateways.read(gateways)
    if wanted.a2a is wanted.mcp is None:
        raise Misused("no gateway address was given", "add --a2a HOST:PORT or --mcp HOST:PORT")
    check_invited(invitation, invite, "gateway")
    known = invitation["secret_file"]
    options = UpOptions(
        name=None, beside=f"{invitation['name'].replace('.', '-')}-gateway", mesh=invitation["mesh"],
        secret_file=secret_file or (known and Path(known)), open=invitation["open"], listen=listen_address(invitation),
        join=tuple(invitation["addresses"]), discovery=invitation["discovery"], data=None, json=as_json, chaos=False,
        invite=invite, settings=settings, grace_s=settings["node"].grace_s, merge=merge,
        secret_source=secret_source(invitation, invitation["data"], secret_file),
    )  # fmt: skip
    options = options.with_arguments(consensus=consensus or invitation.get("consensus"))
    options = options.with_plugins([GatewayPlugin], gateways)
    run_until_left(options, partial(_run, invitation=invitation))


def last_invitation(node: Path | None, mesh: str | None) -> dict[str, Any] | None:
    """Return the invitation with which a gateway last joined through ``node``, a name or a data directory.

    Without ``node``, no node may run here, and only one may have had a gateway. Else the result is None.
    """
    if node is None and running(mesh):
        return None
    found = {}
    for each in data_directories.used_directories(mesh):
        with suppress(OSError, ValueError, KeyError):
            saved = json.loads((each / INVITATION).read_bytes())
            is_meant = node is None or str(node) == saved["name"] or str(node.resolve()) == saved["data"]
            if is_meant and saved["data"] and not is_running(Path(saved["data"])):
                found[saved["data"]] = {**saved, "is_down": True}
    return found.popitem()[1] if len(found) == 1 else None


async def _run(options: UpOptions, lines: EventLines, *, invitation: dict[str, Any]) -> None:
    """Serve clients until a signal arrives, then leave the mesh."""
    loop = asyncio.get_running_loop()
    loop.set_exception_handler(surface)
    logging.getLogger("gossamer.facts").setLevel(logging.CRITICAL)  # the other node shows them
    over = asyncio.Event()
    handle_signals(over.set)
    async with AsyncExitStack() as until_exit:
        for plugin in options.plugins:
            await plugin.prepare(until_exit)
        await _serve(options, lines, invitation, over)


async def _serve(options: UpOptions, lines: EventLines, invitation: dict[str, Any], over: asyncio.Event) -> None:
    node, data = await start_node(options)
    watch_secret(node, options.secret_source, over)
    beside = invitation["name"]
    try:
        if invitation.get("is_down"):
            remedy = "" if invitation["discovery"] else "if it restarts on another port, restart the gateway"
            complain(f"{beside} is not running: the gateway starts with its last settings", remedy)
        else:
            try:
                await node.wait_for_members(2, JOIN_S)
            except MembersMissing as failed:
                why = f"{beside} refused the gateway: {failed}"
                raise ControlError(why, "was its secret changed?") from None
            (data / INVITATION).write_text(json.dumps(invitation))
        async with AsyncExitStack() as until_stop:
            urls = await open_servers(options, node, until_stop)
            report_ready()
            lines.event(
                {
                    "event": "ready",
                    "id": str(node.id),
                    "name": node.name,
                    "mesh": node.mesh_name,
                    "data": str(data),
                    **urls,
                },
                f"ready: {escape(node.name)} ({node.id.short}), beside {escape(beside)}",
            )
            print_urls(urls, lines)
            await over.wait()
            report_stopping(stop_timeout_s(options.grace_s))
    finally:
        await stop_node(node, options, lines)
    check_secret_kept(node)
