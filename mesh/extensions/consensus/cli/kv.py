"""``gossamer kv``: linearizable keys. Slow imports are deferred, so that help answers at once."""

import signal
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

import click

from gossamer.mesh.cli.input.group import Command
from gossamer.mesh.cli.input.options import Seconds, node_options
from gossamer.mesh.cli.output.printer import Output
from gossamer.mesh.cli.output.values import parse, show, show_lines

kv = click.Group("kv", help="Read and write linearizable keys, which need a majority of the voters.")
kv.command_class = Command

_stale_option = click.option("--stale", is_flag=True, help="Read without a majority; the result may be out of date.")
_version_option = click.option(
    "--if-version", type=click.IntRange(0, (1 << 63) - 1), default=None,
    help="Fail unless the key has this version. 0: fail if it exists.",
)  # fmt: skip


def _subcommand[F: Callable[..., Any]](name: str) -> Callable[[F], click.Command]:
    def decorate(function: F) -> click.Command:
        store = click.option("--store", default="main", show_default=True, help="The name in node.kv(NAME).")
        timeout = click.option(
            "--timeout", type=Seconds(0.001), default=5.0, show_default=True, help="How long to wait for a majority."
        )
        return kv.command(name)(store(timeout(node_options(function))))

    return decorate


@contextmanager
def _keys(store: str, timeout: float, data: Path | None, mesh: str | None) -> Iterator[Any]:
    from gossamer.mesh.cli.input.own_client import own_client

    with own_client(data, mesh) as client, client as blocking:
        yield blocking.kv(store, timeout=timeout)


@_subcommand("get")
@click.argument("key")
@_stale_option
def get(key: str, stale: bool, as_json: bool, **where: Any) -> None:
    """Print the value of KEY; with --json also its version. Exit 1 if there is none."""
    from gossamer.mesh.control.errors import ControlError

    with _keys(**where) as keys:
        found = keys.entry(key, stale=stale)
    if found is None:
        raise ControlError(f"the store {where['store']!r} has no key {key!r}", "gossamer kv list shows its keys")
    Output(json=as_json).value({"key": key, "value": found.value, "version": found.version}, show_lines(found.value))


@_subcommand("put")
@click.argument("key")
@click.argument("value")
@_version_option
def put(key: str, value: str, if_version: int | None, as_json: bool, **where: Any) -> None:
    """Set KEY to VALUE, and print its new version.

    VALUE is read as JSON if possible, so quote a hash or a version: '"1.10"'.
    """
    parsed = parse(value)
    with _keys(**where) as keys:
        version = keys.put(key, parsed, if_version=if_version)
    Output(json=as_json).value({"key": key, "value": parsed, "version": version}, str(version))


@_subcommand("delete")
@click.argument("key")
@_version_option
def delete(key: str, if_version: int | None, as_json: bool, **where: Any) -> None:
    """Delete KEY. A missing key is not an error."""
    with _keys(**where) as keys:
        was_there = keys.delete(key, if_version=if_version)
    Output(json=as_json).value({"key": key, "deleted": was_there}, "deleted" if was_there else "there is no such key")


@_subcommand("list")
@click.argument("prefix", default="")
@_stale_option
def list_keys(prefix: str, stale: bool, as_json: bool, **where: Any) -> None:
    """List the keys that begin with PREFIX, and their values."""
    with _keys(**where) as keys:
        found = keys.list(prefix, stale=stale)
    rows = [{"key": key, "value": value, "version": found.versions[key]} for key, value in found.items()]
    Output(json=as_json).table(rows, ("key", "version", "value"))


@_subcommand("watch")
@click.argument("prefix", default="")
@click.option("--after", type=click.IntRange(0, (1 << 63) - 1), default=None, help="Begin after this version.")
def watch(prefix: str, after: int | None, as_json: bool, **where: Any) -> None:
    """Print each change of keys with PREFIX, until Ctrl-C.

    Each JSON object has the keys key, value, version and deleted. The changes of a transaction share a version. To
    continue without a gap, begin after the last printed version minus 1.
    """
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # ends like Ctrl-C: exit 0
    out = Output(json=as_json)
    with suppress(KeyboardInterrupt), _keys(**where) as keys:
        for each in keys.watch(prefix, after=after):
            fields = {"key": each.key, "value": each.value, "version": each.version, "deleted": each.deleted}
            change = "deleted" if each.deleted else f"= {show(each.value)}"
            out.value(fields, f"{show(each.key)} {change}  (version {each.version})")
