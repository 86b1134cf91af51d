"""``gossamer up``: a node in the foreground, until Ctrl-C, SIGTERM, or ``gossamer leave``."""

import asyncio
import contextlib
import errno
import gc
import logging
import os
import socket
import sys
from collections.abc import Awaitable, Callable, Coroutine, Mapping
from dataclasses import replace
from functools import partial
from importlib.metadata import version
from pathlib import Path
from typing import Any

import click

from gossamer.crdt.core.decoding import InvalidText
from gossamer.crdt.core.errors import CrdtError
from gossamer.mesh.base.adapter_errors import AdapterError, InvalidUrl
from gossamer.mesh.base.errors import DataOfAnotherMesh, MeshError, NotAdmitted, UnknownDataFormat
from gossamer.mesh.base.escaping import escape
from gossamer.mesh.base.version import own_version
from gossamer.mesh.cli.config.command import MemberCommand, current_configuration
from gossamer.mesh.cli.config.given_options import given_options
from gossamer.mesh.cli.output.event_lines import EventPrinter
from gossamer.mesh.cli.output.printer import EventLines, complain
from gossamer.mesh.cli.output.values import show
from gossamer.mesh.cli.process import advice
from gossamer.mesh.cli.process.beside import check_secret_kept, watch_secret
from gossamer.mesh.cli.process.service import report_ready, report_stopping
from gossamer.mesh.cli.process.stopping import LINGER_S, exit_soon, handle_signals, stop_timeout_s
from gossamer.mesh.cli.process.up_options import UpOptions, candidates, other_secret, with_pairing, with_role
from gossamer.mesh.control.client.folder_locks import starting
from gossamer.mesh.control.errors import ControlError, Misused
from gossamer.mesh.control.machine import data_directories
from gossamer.mesh.control.machine.connection import is_running
from gossamer.mesh.control.machine.remembered import FILE as REMEMBERED
from gossamer.mesh.control.machine.remembered import Start, recall, recall_secret_file, remember, this_machine
from gossamer.mesh.control.machine.secret_watch import SecretWatch
from gossamer.mesh.control.server.socket_server import ControlServer
from gossamer.mesh.core.node import HAND_OVER_S
from gossamer.mesh.messaging.content.received import Message
from gossamer.mesh.node import Node
from gossamer.transport.address import is_loopback, split_address
from gossamer.transport.base import StorageFault, StorageInUse
from gossamer.transport.errors import KeyFileUnsafe, TransportError
from gossamer.transport.keyfile import KEY_FILE
from gossamer.transport.mesh_keys import text_of
from gossamer.transport.system.files import remove
from gossamer.transport.system.private_files import make_private_folder
from gossamer.transport.system.signals import affordable_grace_s
from gossamer.transport.tasks import cancel_and_wait

SECRET_BYTES_MAX = 4096
SECRET_CHARS_LEAST = 12  # a shorter secret causes a warning; length alone cannot show that a phrase is strong
STOP_NOTICE_S = 1.0  # a stop that takes longer prints what it waits for

ROOTS = (CrdtError, MeshError, TransportError, StorageFault)  # the root errors of a node's packages

# Up to 0.22 a cancelled dial closed its descriptor twice, which could close another file, such as the database
# (github.com/MagicStack/uvloop/issues/738).
UVLOOP_LEAST = (0, 23)
HINT = "try in another terminal: gossamer members, gossamer watch. Ctrl-C stops this node"
PAIRED = "paired; from now on, start this node without --pair"
STILL_RUNNING = (
    f"the node has stopped; waiting up to {LINGER_S:g} s for a function that still runs. "
    "A second Ctrl-C or SIGTERM ends it"
)
LEFT_NAMED_MAX = 10  # how many functions and threads are named if they still run at exit
OPEN_WARNING = "--open: anyone who can reach this node can join, and read and write everything"


def read_secret(path: Path | None) -> str | None:
    """The secret in ``path``, surrounding whitespace stripped. Raises ``ControlError``."""
    if path is None:
        return None
    try:
        with path.open("rb") as file:
            raw = file.read(SECRET_BYTES_MAX + 1)
        if len(raw) > SECRET_BYTES_MAX:
            raise ControlError(
                f"secret file {path}: more than {SECRET_BYTES_MAX} bytes", "check that it is the right file"
            )
        secret = text_of(raw).strip()
    except FileNotFoundError as failed:
        remedy = f"to join a mesh, copy its secret or use --pair CODE. For a new mesh: gossamer secret > {path}"
        raise ControlError(f"secret file {path}: {failed.strerror}", remedy) from None
    except OSError as failed:
        raise ControlError(f"secret file {path}: {failed.strerror}", "check its owner and permissions") from None
    except InvalidText as wrong:
        text = f"secret file {path}: neither UTF-8 nor UTF-16 (line {wrong.line})"
        raise ControlError(text, "save it as UTF-8") from None
    if not secret:
        raise ControlError(f"secret file {path} is empty", f"create one: gossamer secret > {path}")
    if "\n" in secret:
        complain(f"secret file {path} has several lines; all of them are the secret", "check that it is the right file")
    elif len(secret) < SECRET_CHARS_LEAST:
        complain(
            f"the secret in {path} is short enough to be guessed",
            "`gossamer secret` prints one of 128 bits; docs/operations/pairing.md shows how to change to it",
        )
    return secret


def secret_file_of(options: UpOptions, data: Path) -> Path | None:
    """The secret file that is given, or else the one that ``data`` remembers."""
    return recall_secret_file(data) if options.uses_saved_credentials else options.secret_file


def read_remembered_secret(options: UpOptions, data: Path) -> str | None:
    """The secret with which a start without a secret option continues. Raises ``ControlError``."""
    path = recall_secret_file(data) if options.uses_saved_credentials else None
    if path is not None and not os.path.isfile(path):  # noqa: PTH113 - also False without the permission
        # Without its secret, the node would take writes that no member sees.
        raise ControlError(
            f"the secret file of this node's last start cannot be found: {path}",
            "put it back, or give --secret-file or --pair",
        )
    return read_secret(path)


def with_invitation(options: UpOptions) -> UpOptions:
    """``options`` with the text of their invitation, and with its mesh and name. Raises ``ControlError``."""
    if options.invite is None:
        return options
    from gossamer.mesh.cli.input.key_files import read_invite

    invite = read_invite(options.invite, options.name)
    mesh = invite.mesh if options.mesh == "default" else options.mesh
    options = replace(options, invite=invite.text, mesh=mesh)
    if invite.is_for_replicas and options.name is None:
        # Several may run on this machine, so each takes the first free directory.
        return replace(options, is_named_by_key=True, beside=invite.invitation.name.replace(".", "-"))
    return replace(options, name=options.name or invite.invitation.name)


def build_node(options: UpOptions, secret: str | None, name: str, data: Path) -> Node:
    """The node with its agents, not yet started. This writes nothing."""
    role = with_role(options, data)
    node = Node(
        None if options.is_named_by_key else options.name_prefix + name,
        mesh=options.mesh, secret=secret, open=options.open, listen=options.listen,
        advertise=options.advertise, bootstrap=options.join, discovery=options.discovery, data=str(data),
        config=options.node_config, profile=options.profile, alone=options.alone, invite=options.invite,
        machine=role.machine, keeper=bool(role.keeper), merge=options.merge, **options.node_arguments,
    )  # fmt: skip
    node._advises_pairing = False  # ``advice`` names the option instead of the argument
    # A default directory is in the folder of its mesh, and any of this user's commands may take it.
    node._is_mesh_named = options.is_mesh_given or data_directories.is_default_directory(data)
    for agent in options.agents:
        node.add(agent)
    return node


async def start_node(options: UpOptions) -> tuple[Node, Path]:
    """A started node, and its data directory. Raises ``ControlError`` when all its possible directories are taken."""
    secret = read_secret(options.secret_file)
    is_plain = options.uses_saved_credentials and options.is_named_by_host and not options.is_mesh_given
    options = with_pairing(with_invitation(options))
    taken = None
    for name, data in candidates(options):
        taken = data
        if is_running(data):
            continue
        try:
            for plugin in options.plugins:
                await plugin.prepare_directory(options, name, data)
            is_new = options.is_named_by_host and not (data / KEY_FILE).exists()
            make_private_folder(data)
            node = build_node(options, secret or read_remembered_secret(options, data), name, data)
            for plugin in options.plugins:
                plugin.prepare_node(node)
            with starting(data) if data_directories.is_shared(data) else contextlib.nullcontext():
                await node.start()
        except StorageInUse:
            continue
        except DataOfAnotherMesh as failed:
            if failed.owner == failed.mesh:
                raise other_secret(data, has_used_code=options.pair_code is not None) from failed
            remedy = f"start it with --mesh {failed.owner or 'and its former name'}, or use another --data"
            raise ControlError(f"data directory {data} belongs to another mesh, not {options.mesh}", remedy) from failed
        except NotAdmitted as failed:
            raise ControlError(failed.trouble, failed.remedy) from failed
        except KeyFileUnsafe as failed:
            raise ControlError(f"{failed.path}: {failed.trouble}", failed.remedy) from failed
        except UnknownDataFormat as failed:
            raise ControlError(f"{failed.trouble}; nothing was changed", failed.remedy) from failed
        except StorageFault as failed:
            raise ControlError(
                f"data directory {data}: {failed}", "free disk space, correct its owner, or use --data"
            ) from failed
        except CrdtError as failed:  # the data is intact according to its digest, but cannot be decoded
            raise ControlError(
                f"data directory {data}: {failed}",
                "another version of gossamer wrote this directory: use that version, or an empty --data to fetch the "
                "state from other members",
            ) from failed
        except AdapterError as failed:
            raise Misused(failed.reason, failed.remedy) from None
        except ValueError as failed:
            raise Misused(str(failed), "see gossamer up --help") from failed
        except OSError as failed:
            raise ControlError(*_describe_os_error(failed, options, data)) from failed
        except ROOTS as failed:  # such as an agent that this node may not run; the text has the remedy
            raise ControlError(str(failed)) from failed
        if is_new and (stopped := _stopped_nodes(options.mesh, data)):
            complain(
                f"{name} is a new node, named after this host; an earlier one is not running: {', '.join(stopped)}",
                f"to start that one: gossamer up {stopped[0]}",
            )
        if is_plain:
            advice.warn_of_other_pairing(data)
        if options.pair_code is not None:
            advice.warn_of_old_secret(data)
        if options.remembers:
            advice.warn_of_dropped_options(options, data)
            _remember_start(options, node.id.short if options.is_named_by_key else options.name_prefix + name, data)
            _warn_of_other_port(options, node, data)
        return node, data
    raise ControlError(f"a node is already running with the data directory {taken}", "use another NAME, or --data")


def _remember_start(options: UpOptions, name: str, data: Path) -> None:
    """Record this start's options, so that a later start without options reuses them."""
    given = options.secret_file
    role = with_role(options, data)
    try:
        remember(
            data,
            machine=role.machine,
            keeper=role.keeper,
            listen=options.listen,
            discovery=options.discovery,
            member_of=options.paired and str(options.paired.data.resolve()),
            start=_this_start(options, name),
        )
        if not options.uses_saved_credentials:
            # A pipe, as from `<(…)`, cannot be read again.
            remember(data, secret_file=str(given.absolute()) if given and given.is_file() else None)
        if options.is_named_by_host and data == next(candidates(options))[1]:
            remember(data, named_after=this_machine())
    except OSError as failed:
        complain(f"cannot write {data / REMEMBERED}: {failed.strerror}", "give the same options at the next start")


def _this_start(options: UpOptions, name: str) -> Start | None:
    configuration = current_configuration()
    if configuration is None:
        return None
    ctx = click.get_current_context()
    try:
        given = given_options(ctx, configuration, dict(os.environ))
        folder = Path.cwd()
    except InvalidUrl, FileNotFoundError:  # the working folder may have been deleted
        return None
    root = ctx.find_root().command
    up = root.get_command(ctx, "up") if isinstance(root, click.Group) else None
    if isinstance(up, MemberCommand):
        # The options that only ``run`` has belong to its file, which a service names anew.
        for key in configuration.options.keys() - up.options_by_key().keys():
            given.pop(key, None)
    return Start(name, str(folder), given, has_agents=bool(options.agents))


def _warn_of_other_port(options: UpOptions, node: Node, data: Path) -> None:
    """Warn if another program has the default port, which a firewall may require. Another node having it is normal."""
    is_first = (options.is_named_by_host or recall(data).is_paired) and data == next(candidates(options))[1]
    usual = options.node_config.port
    ports = {split_address(address)[1] for address in node.addresses if not is_loopback(address)}
    if is_first and options.listen is None and usual and ports and usual not in ports:
        complain(
            f"another program has the port {usual}, so this node listens on {min(ports)}",
            "let this machine's firewall admit that port too, or start this node before that program",
        )


def _describe_os_error(failed: OSError, options: UpOptions, data: Path) -> tuple[str, str]:
    """Return the message and the remedy for a system error."""
    if failed.errno in (errno.EADDRINUSE, errno.EADDRNOTAVAIL, errno.EACCES) and failed.filename is None:
        what = "the port is in use" if failed.errno == errno.EADDRINUSE else failed.strerror
        return f"cannot listen at {options.listen}: {what}", "choose another with --listen HOST:PORT (port 0: any)"
    if isinstance(failed, socket.gaierror):
        return f"cannot listen at {options.listen}: no such host", "give an address of this machine, or *:PORT for all"
    if failed.errno == errno.ENETDOWN:
        return str(failed.strerror), "activate a network interface: ip link set lo up"
    return f"cannot start in {data}: {failed.strerror or failed}", "check its owner and permissions, or use --data"


def _stopped_nodes(mesh: str, own: Path) -> list[str]:
    """Return the other nodes of a mesh that ran on this machine and are stopped: its host may have been renamed."""
    return [each.name for each in data_directories.used_directories(mesh) if each != own and not is_running(each)]


async def stop_node(node: Node, options: UpOptions, lines: EventLines) -> None:
    """Stop the node gracefully. If that takes more than a moment, print what it waits for."""
    waits = f"up to {HAND_OVER_S:g} s for other members to take over its tasks"
    if any(agent.tasks for agent in options.agents):
        waits = f"up to {options.grace_s:g} s for running steps to finish, then {waits}"
    notice = asyncio.get_running_loop().call_later(
        STOP_NOTICE_S,
        lines.event,
        {"event": "stopping", "grace_s": options.grace_s, "hand_over_s": HAND_OVER_S},
        f"waiting {waits}; a second Ctrl-C or SIGTERM stops at once",
    )
    try:
        # Running work may be that of the machine which a new secret locks out.
        await node.stop(0 if SecretWatch.of(node).has_changed else affordable_grace_s(options.grace_s))
    finally:
        notice.cancel()


async def run(options: UpOptions, lines: EventLines, on_listening: Callable[[], Awaitable[None]] | None = None) -> None:
    """Run a node until a signal or ``gossamer leave`` arrives, then leave the mesh.

    ``on_listening`` is awaited when the node answers commands.
    """
    loop = asyncio.get_running_loop()
    loop.set_exception_handler(surface)
    logging.getLogger("gossamer.facts").setLevel(logging.CRITICAL)  # ``EventPrinter`` shows them
    if options.pair_code is not None:  # before the signals are handled, so that Ctrl-C ends the search
        from gossamer.mesh.cli.process.pairing import pair

        options = await pair(options, options.pair_code)
    over = asyncio.Event()
    handle_signals(over.set)
    if options.open:
        complain(OPEN_WARNING, "use --secret-file to choose who joins")
    async with contextlib.AsyncExitStack() as until_exit:
        for plugin in options.plugins:
            await plugin.prepare(until_exit)
        await _serve(options, lines, over, on_listening)


async def open_servers(options: UpOptions, node: Node, until_stop: contextlib.AsyncExitStack) -> dict[str, str]:
    """Open the servers of the plugins, and return their URLs by kind."""
    urls: dict[str, str] = {}
    for plugin in options.plugins:
        urls |= await plugin.serve(node, until_stop)
    return urls


def print_urls(urls: Mapping[str, str], lines: EventLines) -> None:
    """Print the URLs for clients as text. Programs find them in the JSON event "ready"."""
    for kind, url in urls.items():
        if kind != "web":  # its plugin describes it
            lines.say(f"{kind.upper()} clients: {url}")


async def _serve(
    options: UpOptions, lines: EventLines, over: asyncio.Event, on_listening: Callable[[], Awaitable[None]] | None
) -> None:
    node, data = await start_node(options)
    watch_secret(node, options.secret_source, over)
    gc.freeze()
    gc.enable()

    @node.on_message
    async def show_message(message: Message[Any]) -> None:
        fields = {"event": "message", "from": str(message.sender), "body": message.body}
        lines.event(fields, f"message from {printer.name_of(message.sender)}: {show(message.body)}")

    path = secret_file_of(options, data)
    secret_file = path and str(path.absolute())
    server = ControlServer(
        node, data, leave=over.set, version=own_version(), chaos=options.chaos,
        invitation={"secret_file": secret_file, "open": options.open, "discovery": node._searches_lan},
    )  # fmt: skip
    printer = EventPrinter(node, lines)
    link = None
    until_stop = contextlib.AsyncExitStack()
    beside: list[asyncio.Task[Any]] = []
    try:
        facts = node.events()
        await server.start()
        if on_listening is not None:
            await on_listening()
        link = data_directories.announce(data)
        urls = await open_servers(options, node, until_stop)
        for plugin in options.plugins:
            plugin.on_ready(node, data)
        report_ready()
        reached_at = next(each.addresses for each in node.members() if each.id == node.id)
        lines.event(
            {"event": "ready", "id": str(node.id), "name": node.name, "mesh": node.mesh_name,
             "addresses": list(node.addresses), "data": str(data), **urls},
            f"ready: {escape(node.name)} ({node.id.short}) of the mesh {escape(node.mesh_name)}, "
            f"at {', '.join(reached_at)}",
        )  # fmt: skip
        for plugin in options.plugins:
            for line in plugin.describe(lines.stdout):
                lines.say(line)
        print_urls(urls, lines)
        if options.pair_code is not None:
            lines.say(PAIRED)
        if lines.stdout.isatty():
            lines.say(HINT)
        if not (secret_file or options.open or node._is_invited):
            advice.warn_of_staying_local(options, node.mesh_name)
        if not (options.json or (node.is_loopback_only and options.listen is None)):
            beside.append(asyncio.create_task(printer.explain_if_alone()))
        printing = asyncio.create_task(printer.print_events(facts))
        beside += [printing, waiting := asyncio.create_task(over.wait())]
        await asyncio.wait((printing, waiting), return_when=asyncio.FIRST_COMPLETED)
        if printing.done():
            printing.result()  # raises its error, if it failed
            await over.wait()
        over_ctrl_c = "\r" if lines.stdout.isatty() else ""
        lines.say(f"{over_ctrl_c}stopping; its state stays in {escape(str(data))}")
    finally:
        report_stopping(stop_timeout_s(options.grace_s))
        for plugin in options.plugins:
            plugin.on_stopping()
        if link is not None:
            remove(link)
        await until_stop.aclose()
        await server.stop()
        await stop_node(node, options, lines)
        await server.end_leave_requests()
        await cancel_and_wait(beside)
    check_secret_kept(node)


def surface(loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
    """Report uncaught errors, except for one harmless error of uvloop (seen with 0.23).

    If a dial is cancelled in the loop iteration in which its TLS handshake ends, its transport is closed. uvloop still
    writes the last message of the handshake, and reports the failure as fatal. The code that cancelled the dial needs
    no report. One start in four showed this error.
    """
    if context.get("message") == "Fatal error on SSL protocol":
        error = context.get("exception")
        if isinstance(error, RuntimeError) and str(error).endswith("the handler is closed"):
            return
    loop.default_exception_handler(context)


def is_worth_logging(record: logging.LogRecord) -> bool:
    """False for the traceback of a request that a stopping gateway cancelled. uvicorn also logs how many there were."""
    return not (record.exc_info and isinstance(record.exc_info[1], asyncio.CancelledError))


async def _then_exit(work: Coroutine[Any, Any, None], lines: EventLines) -> None:
    """Run ``work``. Afterwards the process ends, whatever the functions of its agents still do."""
    failure = None
    code = 0
    try:
        await work
    except Exception as failed:
        failure = failed
        code = failed.exit_code if isinstance(failed, ControlError) else 1
        raise
    finally:
        asyncio.get_running_loop().call_later(STOP_NOTICE_S, lines.say, STILL_RUNNING)
        exit_soon(code, partial(_report_exit, lines, failure))


def _report_exit(lines: EventLines, failure: Exception | None, left: list[str]) -> None:
    """Print what a forced exit interrupts, and the error that a normal one would print."""
    lines.close()
    if isinstance(failure, ControlError):
        complain(failure.text, failure.remedy)
    elif failure is not None:
        sys.excepthook(type(failure), failure, failure.__traceback__)
    names = ", ".join(left[:LEFT_NAMED_MAX]) or "a function"
    more = f" and {len(left) - LEFT_NAMED_MAX} more" if len(left) > LEFT_NAMED_MAX else ""
    complain(
        f"the node has stopped; exiting without waiting for {names}{more}",
        "let functions end when they are cancelled, and give blocking calls a timeout",
    )
    sys.stdout.flush()


def main(options: UpOptions, work: Callable[[UpOptions, EventLines], Coroutine[Any, Any, None]] = run) -> None:
    """Run the loop until the node has left: uvloop's where ``gossamer[speed]`` is installed, else asyncio's."""
    run_loop: Callable[[Coroutine[Any, Any, None]], None] = asyncio.run
    with contextlib.suppress(ImportError):
        import uvloop

        if tuple(int(part) for part in version("uvloop").split(".")[:2]) >= UVLOOP_LEAST:
            run_loop = uvloop.run
    logging.getLogger("uvicorn.error").addFilter(is_worth_logging)
    with contextlib.closing(EventLines(json=options.json)) as lines:
        try:
            run_loop(_then_exit(work(options, lines), lines))
        except KeyboardInterrupt:
            pass  # before the handler was set, or where the platform has none
        except SystemExit as ended:
            text = "sys.exit(%r) has ended the node. To end only a call or a task, raise an exception instead"
            logging.getLogger("gossamer").exception(text, ended.code)
            raise
