"""Commands that read and write shared state. Slow imports are deferred, so that help answers at once."""

import signal
from contextlib import suppress
from pathlib import Path
from typing import Any, TypedDict, Unpack

import click

from gossamer.mesh.cli.commands.dangers import ask_dangerous, dry_run_option
from gossamer.mesh.cli.input.options import client_of, command, complete_key, node_options, space_option, write_options
from gossamer.mesh.cli.output.printer import Output, complain


@command()
@click.argument("key", shell_complete=complete_key)
@space_option
@node_options
def get(key: str, space: str, data: Path | None, mesh: str | None, as_json: bool) -> None:
    """Print the value of KEY. Exit 1 if there is none."""
    with client_of(data, mesh) as client:
        Output(json=as_json).value(client.ask("get", key=key, space=space))


class WriteOptions(TypedDict):
    """The options of every write: the node, the space, and the confirmation to wait for."""

    space: str
    data: Path | None
    mesh: str | None
    as_json: bool
    confirm: str | None
    disks: int | None
    timeout: float


def level_of(options: WriteOptions) -> str | None:
    return options["confirm"] or ("quorum" if options["disks"] else None)


def confirmation_of(options: WriteOptions) -> str | dict[str, Any] | None:
    """The field ``confirm`` of a request."""
    return {"level": level_of(options), "disks": options["disks"]} if options["disks"] else options["confirm"]


def _write(do: str, key: str, options: WriteOptions, **fields: Any) -> Any:
    with client_of(options["data"], options["mesh"]) as client:
        return client.ask(
            do, wait=options["timeout"] + 30, key=key, space=options["space"], confirm=confirmation_of(options),
            timeout=options["timeout"], **fields,
        )  # fmt: skip


def _report(key: str, options: WriteOptions, value: Any = None, *, has_result: bool = False) -> None:
    """Report a finished write as JSON. In text mode, print only its value, and only if it ``has_result``."""
    out = Output(json=options["as_json"])
    if options["as_json"]:
        out.value({"key": key, "value": value, "durable": True, "confirmed": level_of(options)})
    elif has_result:
        out.value(value)


def _with_value(do: str, help_text: str) -> click.Command:
    @command(do, help=help_text)
    @click.argument("key", shell_complete=complete_key)
    @click.argument("value")
    @write_options
    def write(key: str, value: str, **options: Unpack[WriteOptions]) -> None:
        from gossamer.mesh.cli.output.values import parse

        parsed = parse(value)
        _write(do, key, options, value=parsed)
        _report(key, options, parsed)

    made: click.Command = write
    return made


def _with_amount(name: str, sign: int, help_text: str) -> click.Command:
    @command(name, help=help_text)
    @click.argument("key", shell_complete=complete_key)
    @click.argument("n", type=int, default=1)
    @write_options
    def write(key: str, n: int, **options: Unpack[WriteOptions]) -> None:
        _report(key, options, _write("incr", key, options, amount=sign * n), has_result=True)

    made: click.Command = write
    return made


put = _with_value("put", "Set the register KEY to VALUE.")
incr = _with_amount("incr", 1, "Add N (default 1) to the counter KEY, and print its value on this node.")
decr = _with_amount("decr", -1, "Subtract N (default 1) from the counter KEY, and print its value on this node.")
add = _with_value("add", "Add VALUE to the set KEY.")
remove = _with_value("remove", "Remove VALUE from the set KEY, if it is a member.")


@command()
@click.argument("key", shell_complete=complete_key)
@write_options
def edit(key: str, **options: Unpack[WriteOptions]) -> None:
    """Edit the text KEY in $EDITOR, and send your changes. Changes by others in the meantime are kept."""
    from gossamer.mesh.cli.input.editor import edited

    with client_of(options["data"], options["mesh"]) as client:
        base = client.ask("text", key=key, space=options["space"])
    with edited(base) as new:
        if new != base:
            _write("edit", key, options, base=base, new=new)
    _report(key, options, new)


@command()
@click.argument("key", shell_complete=complete_key)
@write_options
def delete(key: str, **options: Unpack[WriteOptions]) -> None:
    """Delete KEY and everything below it.

    The records of a table with a trash are moved there.
    """
    _write("delete", key, options)
    _report(key, options)


@command()
@space_option
@node_options
def dump(space: str, data: Path | None, mesh: str | None, as_json: bool) -> None:
    """Print the value, clock and digest of a space.

    The JSON has the keys space, clock, digest and value.
    """
    with client_of(data, mesh) as client:
        whole = client.ask("dump", wait=120.0, space=space)
    if not whole["value"] and space != "main":
        complain(f"the space {space!r} is empty, or does not exist", "check its name: `gossamer web` lists all spaces")
    rows = [{"key": key, "value": value} for key, value in whole["value"].items()]
    Output(json=as_json).table(rows, ("key", "value"), full=whole)


@command()
@space_option
@node_options
def digest(space: str, data: Path | None, mesh: str | None, as_json: bool) -> None:
    """Print the digest of a space. It is equal on two nodes that have the same changes."""
    with client_of(data, mesh) as client:
        Output(json=as_json).value(client.ask("digest", space=space))


@command()
@click.argument("key", required=False, shell_complete=complete_key)
@space_option
@node_options
def watch(key: str | None, space: str, data: Path | None, mesh: str | None, as_json: bool) -> None:
    """Print changes of KEY or of the whole space as they arrive, until Ctrl-C.

    Each JSON object has the keys space, key, path, type, value, origin and local.
    """
    from gossamer.mesh.cli.output.member_names import MemberNames
    from gossamer.mesh.cli.output.values import show

    signal.signal(signal.SIGTERM, signal.default_int_handler)  # ends like Ctrl-C: exit 0
    out = Output(json=as_json)
    with suppress(KeyboardInterrupt), client_of(data, mesh) as client:
        names = MemberNames(client)
        for event in client.stream("watch", key=key, space=space):
            if as_json:
                out.value(event)
                continue
            where = "/".join(show(part) for part in (event["key"], *event["path"]))
            by = "here" if event["local"] else names.of(event["origin"])
            out.note(f"{where} = {show(event['value'])}  ({event['type']}, {by})")


@command("drop-space")
@click.argument("space")
@dry_run_option
@node_options
def drop_space(space: str, data: Path | None, mesh: str | None, as_json: bool) -> int:
    """Remove SPACE and its values from all members. Exit 1 if it does not exist.

    Writes by members that have not heard of it yet are removed, too. Opening SPACE again creates it empty.
    """
    with client_of(data, mesh) as client:
        was_there = ask_dangerous(client, "drop-space", space=space)
    Output(json=as_json).value(was_there, "dropped" if was_there else f"this node has no space {space!r}")
    return 0 if was_there else 1
