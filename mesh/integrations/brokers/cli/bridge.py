"""``gossamer bridge``: runs a node that forwards messages between a broker and the mesh, in one direction."""

import asyncio
import logging
import socket
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import asdict, replace
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from gossamer.mesh.base.adapter_errors import AdapterError
from gossamer.mesh.base.escaping import escape
from gossamer.mesh.base.version import own_version
from gossamer.mesh.cli.config.settings import DEFAULTS, Settings
from gossamer.mesh.cli.input.options import client_of
from gossamer.mesh.cli.output.event_lines import EventPrinter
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
from gossamer.mesh.cli.process.up import OPEN_WARNING, ROOTS, read_secret, start_node, stop_node, surface
from gossamer.mesh.cli.process.up import main as run_until_left
from gossamer.mesh.cli.process.up_options import UpOptions
from gossamer.mesh.control.errors import ControlError, Misused, NoNode
from gossamer.mesh.control.machine.data_directories import names_after
from gossamer.mesh.control.server.socket_server import ControlServer
from gossamer.mesh.extensions.observe.cli.page import Page, WebOptions, describe, open_page
from gossamer.mesh.extensions.observe.web.own_node import OwnNode
from gossamer.mesh.extensions.observe.web.own_token import OwnToken
from gossamer.mesh.integrations.brokers.ends import Ends
from gossamer.mesh.integrations.brokers.errors import RouteStopped
from gossamer.mesh.integrations.brokers.via import digest
from gossamer.mesh.node import Node
from gossamer.transport.tasks import cancel_and_wait

READY_S = 3.0  # the first line waits this long for the broker
NAME_CHARS_MAX = 40  # length of the part of the bridge's name that it takes from the host or the node


def main(
    source: str, target: str, rejected: str | None, data: Path | None, *, name: str | None, mesh: str | None,
    secret_file: Path | None, is_open: bool, join: tuple[str, ...], no_discovery: bool, grace: float, as_json: bool,
    listen: str | None, advertise: str | None, invite: str | None, consensus: str | None,
    merge: bool = False, settings: Settings = DEFAULTS, **web: Any,
) -> None:  # fmt: skip
    """Run the route until a signal arrives. Raises ``ControlError``."""
    if secret_file is not None and is_open:
        raise Misused("--secret-file and --open cannot be combined", "give one of them")
    try:
        ends = Ends.parse(source, target, rejected)
    except AdapterError as wrong:
        raise (Misused if isinstance(wrong, ValueError) else ControlError)(wrong.reason, wrong.remedy) from None
    except ValueError as wrong:
        raise Misused(str(wrong), "see gossamer bridge --help") from None
    options = UpOptions(
        name=name, mesh=mesh or "default", secret_file=secret_file, open=is_open, join=join, discovery=not no_discovery,
        data=data.absolute() if data and join else None, json=as_json, chaos=False, grace_s=grace,
        listen=listen, advertise=advertise, invite=invite, settings=settings, node_arguments={"consensus": consensus},
        merge=merge, is_mesh_given=mesh is not None,
    )  # fmt: skip
    page = WebOptions.read(web)
    if not join:
        options = _beside_node(options, data, mesh)
    host = next(names_after(options.beside or socket.gethostname()))[:NAME_CHARS_MAX]
    if options.invite is None:
        options = replace(options, name=name or f"{host}-bridge-{digest(str(ends).encode())[:4]}")
    run_until_left(options, partial(_run, ends=(source, target, rejected), web=page))


def _beside_node(options: UpOptions, data: Path | None, mesh: str | None) -> UpOptions:
    """The settings of the node that runs here. Without one, a bridge that may search the LAN does that."""
    try:
        with client_of(data, mesh, is_any=True) as client:
            found = client.ask("invite")
    except NoNode:
        if options.discovery and (options.secret_file or options.open or options.invite):
            return options
        raise
    check_invited(found, options.invite, "bridge")
    known = found["secret_file"] and Path(found["secret_file"])
    return replace(
        options, beside=found["name"], mesh=found["mesh"], secret_file=options.secret_file or known, open=found["open"],
        listen=options.listen or listen_address(found), join=tuple(found["addresses"]),
        discovery=options.discovery and found["discovery"], is_mesh_given=True,
        node_arguments={"consensus": options.node_arguments["consensus"] or found.get("consensus")},
        secret_source=secret_source(found, client.data, options.secret_file),
    )  # fmt: skip


async def _start(options: UpOptions) -> Node:
    if options.data is not None or options.invite is not None:  # an invitation admits one key, which has to be kept
        return (await start_node(options))[0]
    try:
        node = Node(
            options.name, mesh=options.mesh, secret=read_secret(options.secret_file), open=options.open,
            listen=options.listen, advertise=options.advertise, bootstrap=options.join, discovery=options.discovery,
            config=options.node_config,
        )  # fmt: skip
        node._is_mesh_named = options.is_mesh_given
        await node.start()
    except ValueError as wrong:
        raise Misused(str(wrong), "see gossamer bridge --help") from None
    except (*ROOTS, OSError) as failed:
        raise ControlError(f"the bridge cannot start: {failed}") from None
    return node


@asynccontextmanager
async def _shown_on_page(node: Node, page: Page, own: OwnNode, over: asyncio.Event) -> AsyncIterator[None]:
    """Serve a control socket for the live page. It is not announced, so commands still find the local node."""
    with TemporaryDirectory(prefix="gossamer-bridge-") as folder:
        server = ControlServer(node, Path(folder), leave=over.set, version=own_version())
        try:
            await server.start()
            page.unlock_with(lambda: OwnToken.kept_in(Path(node._data or folder)))
            own.on_ready(Path(folder), node.metrics)
            yield
        finally:
            own.on_stopping()
            await server.stop()


async def _run(options: UpOptions, lines: EventLines, *, ends: tuple[str, str, str | None], web: WebOptions) -> None:
    asyncio.get_running_loop().set_exception_handler(surface)
    logging.getLogger("gossamer.facts").setLevel(logging.CRITICAL)  # ``EventPrinter`` shows them
    over = asyncio.Event()
    own = OwnNode()
    handle_signals(over.set)
    if options.open:
        complain(OPEN_WARNING, "use --secret-file to choose who joins")
    async with AsyncExitStack() as opened:
        page = await opened.enter_async_context(open_page(web, own))
        node = await _start(options)
        watch_secret(node, options.secret_source, over)
        tasks: list[asyncio.Task[Any]] = []
        opened.push_async_callback(cancel_and_wait, tasks)
        opened.push_async_callback(stop_node, node, options, lines)
        if page:
            await opened.enter_async_context(_shown_on_page(node, page, own, over))
        facts = node.events()
        printer = EventPrinter(node, lines)
        route = node.bridge(ends[0], ends[1], rejected=ends[2])
        with suppress(TimeoutError, RouteStopped):  # else the events show what is wrong
            await route.ready(READY_S)
        report_ready()
        lines.event(
            {"event": "ready", "id": str(node.id), "name": node.name, "mesh": node.mesh_name, "route": route.name,
             **({"web": page.url, "token_file": page.token and page.token.file} if page else {})},
            f"ready: {escape(route.name)}, as {escape(node.name)} of the mesh {escape(node.mesh_name)}",
        )  # fmt: skip
        for line in describe(page.url, page.token, lines.stdout) if page else ():
            lines.say(line)
        ended = asyncio.create_task(route.wait())
        stopped = asyncio.create_task(over.wait())
        tasks += [ended, stopped, asyncio.create_task(printer.print_events(facts))]
        if not options.json:
            tasks.append(asyncio.create_task(printer.explain_if_alone()))
        await asyncio.wait((ended, stopped), return_when=asyncio.FIRST_COMPLETED)
        report_stopping(stop_timeout_s(options.grace_s))
        await route.stop(options.grace_s)
        counts = asdict(route.counts)
        text = ", ".join(f"{count} {outcome}" for outcome, count in counts.items())
        lines.event({"event": "stopped", "route": route.name, **counts}, f"stopped: {text}")
        try:
            await ended
        except RouteStopped as failed:
            raise ControlError(f"the route has stopped: {failed.reason}", failed.remedy) from None
    check_secret_kept(node)
