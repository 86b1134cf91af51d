"""``gossamer folder``. Slow imports are deferred, so that help answers at once."""

from __future__ import annotations

import time
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from gossamer.mesh.base.escaping import escape
from gossamer.mesh.base.sizes import show_size
from gossamer.mesh.cli.commands.dangers import ask_dangerous, dry_run_option
from gossamer.mesh.cli.input.group import Command
from gossamer.mesh.cli.input.options import PathName, client_of, node_options
from gossamer.mesh.cli.output.printer import Output, complain
from gossamer.mesh.cli.output.progress import ProgressLine
from gossamer.mesh.control.errors import ControlError, Misused, Refused, Unanswered

if TYPE_CHECKING:
    from gossamer.mesh.control.machine.connection import Client
    from gossamer.mesh.extensions.folders.source import Scan

WAIT_S = 120.0  # a node that has just started waits for the mesh, and a member may be slow
RECONNECT_S = 0.3  # while the node restarts, as a runner does at each push
NAMED_MAX = 20  # in one line of output
RESTART_MISSED = "the request to restart has not reached it. Push again"

folder = click.Group("folder", help="Send a directory to other machines.")
folder.command_class = Command


@folder.command()
@click.argument("name")
@click.argument("directory", metavar="DIR", type=PathName(exists=True, file_okay=False))
@click.option("--copies", type=click.IntRange(1, 16), default=2, show_default=True, help="Members that keep each file.")
@click.option(
    "--timeout", type=click.IntRange(1, 86_400), default=300, show_default=True, help="Seconds to wait for runners."
)
@click.option("--exclude", metavar="PATTERN", multiple=True, help="Skip what matches, such as '*.log'. Repeatable.")
@click.option("--include", metavar="GLOB", multiple=True, help="Send what matches, such as '.htaccess'. Repeatable.")
@click.option("--follow-links", is_flag=True, help="Send the files that symbolic links point to.")
@click.option("--restart", is_flag=True, help="Restart the runners even if no file has changed.")
@node_options
def push(
    name: str,
    directory: Path,
    copies: int,
    timeout: int,
    exclude: tuple[str, ...],
    include: tuple[str, ...],
    follow_links: bool,
    restart: bool,
    data: Path | None,
    mesh: str | None,
    as_json: bool,
) -> int:
    """Make the files in DIR the new version of the folder NAME.

    Only new data is sent, also after an interrupted push. Secrets, environments, caches and .git are skipped, and
    listed. Other hidden files, links, files named like secrets and files that contain a token or a private key make
    the push fail, until --exclude or --include matches them.

    The command waits until each online `gossamer run --folder NAME` has loaded the version, and exits with 1 if one
    has failed.

    The JSON has the keys name, version, files, bytes, copies, offline, skipped, included and runners. Each runner has
    the keys id, name, version and error.
    """
    from msgspec.structs import astuple

    from gossamer.mesh.control.machine.data_directories import state_folder
    from gossamer.mesh.extensions.folders.scan_cache import ScanCache
    from gossamer.mesh.extensions.folders.source import scan

    check_folder_name(name)
    out = Output(json=as_json)
    with client_of(data, mesh) as client:
        secret_file = client.ask("invite").get("secret_file")
        cache = None
        with suppress(ControlError):  # the user has no home folder
            cache = ScanCache(state_folder() / ".folder-scans", directory, int(time.time() * 1000))
        with _reported_as(ControlError):
            found = scan(
                directory,
                Path(secret_file) if secret_file else None,
                exclude=exclude,
                include=include,
                follow_links=follow_links,
                cache=cache,
            )
        _print_scan(found, out)
        path = str(directory.absolute())
        entries = map(astuple, found.entries)
        events = client.exchange("folder-push", entries, name=name, path=path, copies=copies, restart=restart)
        pushed = next(_show_progress(events, name))
        out.note(f"pushed {_summary(pushed)}")
        if pushed["copies"] < copies:
            complain(f"stored on {pushed['copies']} of {copies} members: no more with a disk and free space are online")
        for member in pushed["silent"]:
            complain(f"{member} does not answer", "that member gets this version when it reconnects")
        for caller, function in pushed["jobs"]:
            complain(f"{caller} is running a job (call_each of {function!r}), whose remaining items use this version")
        _print_audience(pushed, out)
        runners = _wait_for_runners(client, pushed, timeout, restart, out)
    if as_json:
        result = {key: pushed[key] for key in ("name", "version", "files", "bytes", "copies", "offline")}
        out.value({**result, "skipped": found.skipped, "included": found.included, "runners": runners})
    return 1 if any(runner["error"] for runner in runners) else 0


def _print_scan(found: Scan, out: Output) -> None:
    lists: dict[str, list[str]] = {}
    for path, reason in sorted(found.skipped.items()):
        lists.setdefault(f"skipped ({reason})", []).append(path)
    if found.included:
        lists["included"] = found.included
    for title, paths in sorted(lists.items()):
        hint = " (--json lists all)" if len(paths) > NAMED_MAX else ""
        out.note(f"{title}: {_show_names(paths)}{hint}")
    for option, patterns in (("--exclude", found.unused_excludes), ("--include", found.unused_includes)):
        for pattern in patterns:
            complain(f"{option} {pattern!r} matches nothing")


def _print_audience(pushed: dict[str, Any], out: Output) -> None:
    if pushed["name"] not in pushed["existing"] and not pushed["runners"]:
        others = f". Other folders: {_show_names(pushed['existing'])}" if pushed["existing"] else ""
        out.note(f"{pushed['name']} is a new folder, and no online member runs it{others}")
    if pushed["offline"]:
        names = _show_names(pushed["offline"])
        out.note(f"offline or restarting: {names}. A runner loads this version when it returns")


def _show_names(names: list[str]) -> str:
    more = f" and {len(names) - NAMED_MAX} more" if len(names) > NAMED_MAX else ""
    return escape(", ".join(names[:NAMED_MAX]) + more)


def _wait_for_runners(
    client: Client, pushed: dict[str, Any], timeout_s: float, restart: bool, out: Output
) -> list[dict[str, Any]]:
    deadline = time.monotonic() + timeout_s
    runners = []
    for id, name in pushed["runners"].items():
        with closing(ProgressLine()) as progress:
            progress(f"waiting for {name}", 0, 0)
            outcome = _ask_outcome(client, id, pushed["stamp"], deadline)
        if outcome["error"] is None and outcome["version"] != pushed["version"]:
            outcome["error"] = "a later push has replaced this one"
        restarted = outcome.pop("restarted", None)  # missing if the runner has not answered
        if outcome["error"] is None and restart and not restarted:
            outcome["error"] = RESTART_MISSED
        label = f"{pushed['name']}@{outcome['version']}"
        if outcome["error"] is None:
            unchanged = " (unchanged, not restarted)" if not restarted else ""
            out.note(escape(f"{name}: runs {label}{unchanged}"))
        else:
            kept = f", and keeps {label}" if outcome["version"] else ""
            out.note(escape(f"{name}: failed{kept}: {outcome['error']}"))
        runners.append({"id": id, "name": name, **outcome})
    return runners


def _ask_outcome(client: Client, runner: str, stamp: int, deadline: float) -> dict[str, Any]:
    while True:
        left_s = max(RECONNECT_S, deadline - time.monotonic())
        try:
            return dict(client.ask("folder-outcome", wait=left_s + WAIT_S, runner=runner, stamp=stamp, timeout=left_s))
        except Unanswered:
            if time.monotonic() > deadline:
                return {"version": None, "error": "the outcome is unknown, since the node on this machine has stopped"}
            time.sleep(RECONNECT_S)


@folder.command()
@click.argument("name")
@click.argument("directory", metavar="DIR", type=PathName(file_okay=False))
@click.option("--follow", is_flag=True, help="Pull again after each push, until Ctrl-C.")
@click.option("--offline", is_flag=True, help="If no member answers, write the last version that this node knows.")
@node_options
def pull(
    name: str, directory: Path, follow: bool, offline: bool, data: Path | None, mesh: str | None, as_json: bool
) -> int:
    """Write the latest version of the folder NAME into DIR.

    A pull replaces and removes only files that a pull has written, and that were not edited since. If another file is
    in the way, it stays and is named, and the command exits with 1. An interrupted pull continues where it stopped.

    If the other members cannot be reached, the latest version is unknown, and the pull fails.

    The JSON has the keys name, version, files, bytes, written, removed and kept, with --follow once for each version.
    """
    from gossamer.mesh.extensions.folders.target import Target
    from gossamer.transport.system.file_modes import own_umask
    from gossamer.transport.system.files import folder_lock

    check_folder_name(name)
    out = Output(json=as_json)
    target = Target(directory.absolute(), name)
    with client_of(data, mesh) as client, ExitStack() as held:
        if not follow:
            client.ask("folder-latest", wait=WAIT_S, name=name, offline=offline)
        with _reported_as(ControlError):
            target.create()
        try:
            held.enter_context(folder_lock(target.records))
        except BlockingIOError:
            raise ControlError(f"another command is pulling {name!r} into {directory}", "stop that one first") from None
        if follow:
            with suppress(KeyboardInterrupt):
                _follow(client, name, target.root, out)
            return 0
        events = client.stream("folder-pull", name=name, path=str(target.root), offline=offline, umask=own_umask())
        pulled = next(_show_progress(events, name))
    _print_pulled(pulled, out)
    return 1 if pulled["kept"] else 0


def _follow(client: Client, name: str, root: Path, out: Output) -> None:
    last_reason = None
    for event in _show_progress(_events_across_restarts(client, name, root), name):
        if event["event"] == "pulled":
            _print_pulled(event, out)
        elif event["reason"] != last_reason:
            complain(event["reason"])
        last_reason = event.get("reason")


def _events_across_restarts(client: Client, name: str, root: Path) -> Iterator[dict[str, Any]]:
    from gossamer.transport.system.file_modes import own_umask

    while True:
        try:
            yield from client.stream("folder-pull", name=name, path=str(root), follow=True, umask=own_umask())
        except Refused:
            raise
        except ControlError:
            client.close()
            yield {"event": "waiting", "reason": "the node has stopped; waiting until it runs again"}
            time.sleep(RECONNECT_S)


def _print_pulled(pulled: dict[str, Any], out: Output) -> None:
    for path, reason in sorted(pulled["kept"].items()):
        complain(f"{path} was left as it is, because {reason}", "move it away, and pull again")
    result = {key: value for key, value in pulled.items() if key != "event"}
    out.value(result, f"pulled {_summary(pulled)}; {pulled['written']:,} written, {pulled['removed']:,} removed")


@folder.command("list")
@node_options
def list_(data: Path | None, mesh: str | None, as_json: bool) -> None:
    """List the folders with their latest versions.

    Each JSON object has the keys name, version, files, bytes, by and at_ms.
    """
    with client_of(data, mesh) as client:
        rows = client.ask("folder-list", wait=WAIT_S)
        if client.ask("status")["join_state"] == "unreached":
            complain("no member is reached, so this list may be outdated", "see gossamer doctor")
    shown = [{**row, "size": show_size(row["bytes"]), "pushed": _show_time(row["at_ms"])} for row in rows]
    Output(json=as_json).table(shown, ("name", "version", "files", "size", "pushed", "by"), rows)


def _show_time(at_ms: int) -> str | None:
    with suppress(OverflowError, OSError, ValueError):  # the clock of the pushing node can show anything
        return time.strftime("%Y-%m-%d %H:%M", time.localtime(at_ms / 1000))
    return None


@folder.command()
@click.argument("name")
@dry_run_option
@node_options
def delete(name: str, data: Path | None, mesh: str | None, as_json: bool) -> None:
    """Remove the folder NAME from all members. Pulled files stay, and runners keep their version.

    The JSON has the keys name and deleted.
    """
    check_folder_name(name)
    with client_of(data, mesh) as client:
        was_there = ask_dangerous(client, "folder-delete", wait=WAIT_S, name=name)
    Output(json=as_json).value({"name": name, "deleted": was_there}, "deleted" if was_there else "no member has it")


def check_folder_name(name: str) -> None:
    from gossamer.mesh.extensions.folders.head import check_name

    with _reported_as(Misused):
        check_name(name)


@contextmanager
def _reported_as(kind: type[ControlError]) -> Iterator[None]:
    from gossamer.mesh.extensions.folders.errors import FolderError

    try:
        yield
    except FolderError as failed:
        raise kind(str(failed)) from None


def _show_progress(events: Iterable[dict[str, Any]], name: str) -> Iterator[dict[str, Any]]:
    """Yield the events that are not about progress."""
    with closing(ProgressLine()) as progress:
        for event in events:
            if event["event"] == "progress":
                progress(f"{event['stage']} {name}", event["done"], event["total"])
            else:
                progress.close()
                yield event


def _summary(version: dict[str, Any]) -> str:
    files = "1 file" if version["files"] == 1 else f"{version['files']:,} files"
    return escape(f"{version['name']}@{version['version']}: {files}, {show_size(version['bytes'])}")
