"""``gossamer grant``: gives, lists and withdraws rights beyond a role."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from gossamer.mesh.cli.commands.admin import Revoker, administer, force_option, key_option, read_trust, report_absent
from gossamer.mesh.cli.input.group import Command
from gossamer.mesh.cli.input.options import join_options, node_options
from gossamer.mesh.cli.input.times import now_ms
from gossamer.mesh.cli.output.printer import Output, complain
from gossamer.mesh.control.errors import ControlError

if TYPE_CHECKING:
    from gossamer.mesh.trust.statements import Access, Kind
    from gossamer.mesh.trust.trust import Right, Trust

KINDS: dict[Kind, str] = {
    "namespace": "Everything in this namespace.",
    "space": "Writing this space.",
    "topic": "Publishing on this topic.",
    "capability": "Calling this capability or request handler; on_message for messages.",
    "task": "Submitting, answering and cancelling this task.",
}
PATTERN_CHARS_MAX = 256

grant = click.Group("grant", help="Give, list and withdraw rights beyond a role.")
grant.command_class = Command


def _kind_options[F: Callable[..., Any]](function: F) -> F:
    for kind, text in reversed(KINDS.items()):
        function = click.option(f"--{kind}", metavar="PATTERN", multiple=True, help=text)(function)
    return function


def _named(patterns: dict[str, Any]) -> list[tuple[Kind, str]]:
    named = [(kind, each) for kind in KINDS for each in dict.fromkeys(patterns[kind])]
    for kind, each in named:
        _check(each, f"--{kind}")
    return named


def _check(text: str, what: str) -> None:
    if not 0 < len(text) <= PATTERN_CHARS_MAX or not text.isprintable():
        raise click.BadParameter(f"the value must have 1 to {PATTERN_CHARS_MAX} printable characters", param_hint=what)


def _valid(trust: Trust, name: str) -> list[Right]:
    return [each for each in trust.rights(name) if not each.cutoffs]


def _report_overlaps(trust: Trust, name: str, named: list[tuple[Kind, str]], access: Access) -> None:
    """Names the grants that still give what the administrator meant to take away."""
    for held in (each.grant for each in _valid(trust, name)):
        for kind, pattern in named:
            is_whole = kind == "namespace"  # only there does reading need a grant
            if held.covers(kind, pattern, access) if is_whole else held.covers(kind, pattern, "write", "default"):
                text = f"{name} still has the {kind} {pattern!r} by its grant for the {held.kind} {held.pattern!r}"
                complain(text, "withdraw that too, and give narrower grants")


def _report_role(trust: Trust, name: str, named: list[tuple[Kind, str]]) -> None:
    """Warns if the role gives what the administrator meant to take away."""
    from gossamer.mesh.trust.privacy import of_space, of_topic

    def is_private(kind: Kind, pattern: str) -> bool:
        if kind == "namespace":
            return pattern in trust.private
        return (of_topic if kind == "topic" else of_space)(trust, pattern) is not None

    role = trust.named(name).role
    if role == "admin" or (role == "writer" and not all(is_private(*each) for each in named)):
        complain(f"{name} keeps the rights of its role {role}", "to limit it, revoke it and invite it as a reader")


def _name_of_replicas(trust: Trust, name: str) -> str | None:
    """Return the name of the invitation whose replicas may be called ``name``."""
    replicas = (each for each in trust.invitees.values() if each.is_replica and not each.is_revoked)
    return next((each.name for each in replicas if name.startswith(f"{each.name}-")), None)


def _show(trust: Trust, names: list[str], as_json: bool) -> None:
    columns = ("name", "kind", "pattern", "access")
    grants = (each.grant for name in names for each in _valid(trust, name))
    rows = sorted({(each.name, each.kind, each.pattern, each.access) for each in grants})
    Output(json=as_json).table([dict(zip(columns, each, strict=True)) for each in rows], columns)


@grant.command()
@click.argument("name")
@_kind_options
@click.option("--read-only", is_flag=True, help="Grant read access only (for private namespaces).")
@key_option
@node_options
def give(
    name: str, read_only: bool, key_file: Path, data: Path | None, mesh: str | None, as_json: bool, **patterns: Any
) -> None:
    """Give rights to NAME, and print all its grants.

    NAME is a member, all replicas of an invitation, a client, or a caller of a gateway or the page.
    Each option may be repeated. In a PATTERN, * stands for any text; quote it in a shell.
    """
    from gossamer.mesh.cli.input.key_files import read_key
    from gossamer.mesh.trust.statements import Grant, is_own_space

    _check(name, "NAME")
    if not (named := _named(patterns)):
        raise click.UsageError(f"name what to grant, with {', '.join(f'--{each}' for each in KINDS)}")
    if own := next(filter(is_own_space, patterns["space"]), None):
        raise click.BadParameter(f"{own!r} is internal to the mesh, and needs the role writer", param_hint="--space")
    key = read_key(key_file, mesh)
    access: Access = "read" if read_only else "write"
    with administer(key, data) as (client, trust, answer):
        held = {(each.grant.kind, each.grant.pattern, each.grant.access) for each in _valid(trust, name)}
        may_be_behind = answer["absent"] or answer["left"]  # those may know that a held grant was withdrawn
        new = [each for each in named if may_be_behind or (*each, access) not in held]
        at_ms = trust.next_grant_ms(name, now_ms())
        signed = [key.sign(Grant(name, *each, access, at_ms)) for each in new]
        client.ask("trust.publish", statements=[*key.chain, *signed])
        trust.add(signed)
    _show(trust, [name], as_json)
    report_absent(answer["absent"])
    for kind, pattern in named:
        if "," in pattern:
            complain(f"{pattern!r} is one pattern, not a list", f"for several, repeat --{kind}")
    if trust.named(name).is_revoked:
        complain(f"{name} is revoked", "its grants apply when it is invited again")
    elif "*" in name:
        complain(f"this grant applies only to the exact name {name!r}", "give the grant to each name")
    elif not trust.keys(name) and (shared := _name_of_replicas(trust, name)):
        complain(
            f"if {name} is a replica, this grant does not apply to it", f"give the grant to all of them, as {shared}"
        )
    elif all(each.name != name for each in trust.invitees.values()):
        complain(f"no member or client is called {name} yet", "that is expected for a gateway or dashboard user")
    if read_only:
        _report_role(trust, name, named)
    if read_only and any((*each, "write") in held for each in named):
        complain(f"{name} still has the grant to write", "withdraw that grant first, then repeat this command")
    elif read_only:
        _report_overlaps(trust, name, named, "write")


@grant.command("list")
@click.argument("name", required=False)
@node_options
def list_grants(name: str | None, data: Path | None, mesh: str | None, as_json: bool) -> None:
    """List the grants of NAME, or all."""
    from gossamer.mesh.trust.statements import Grant

    trust = read_trust(data, mesh)
    names = {each.statement.name for each in trust.held.values() if isinstance(each.statement, Grant)}
    _show(trust, [*names] if name is None else [name], as_json)


@grant.command()
@click.argument("name")
@_kind_options
@click.option("--all", "is_all", is_flag=True, help="All grants of NAME.")
@force_option
@key_option
@node_options
def withdraw(
    name: str,
    is_all: bool,
    force: bool,
    key_file: Path,
    data: Path | None,
    mesh: str | None,
    as_json: bool,
    **patterns: Any,
) -> None:
    """Withdraw grants of NAME, named as they were given. Prints those that are left.

    Its writes to spaces count as far as reachable members have them now, unless another grant covers them. It refuses
    if unreachable ones may hold further confirmed writes.
    """
    from gossamer.mesh.cli.input.key_files import read_key
    from gossamer.mesh.trust.statements import Withdrawal

    if bool(named := _named(patterns)) == is_all:
        raise click.UsageError("name the grants as they were given, such as --task report, or give --all")
    key = read_key(key_file, mesh)
    with administer(key, data) as (client, trust, answer):
        meant = [each for each in _valid(trust, name) if is_all or (each.grant.kind, each.grant.pattern) in named]
        missing = sorted({*named} - {(each.grant.kind, each.grant.pattern) for each in meant})
        if missing or not meant:
            what = "".join(f" for the {kind} {pattern!r}" for kind, pattern in missing[:1])
            remedy = "see `gossamer grant list`"
            if absent := answer["absent"]:
                remedy += f". These members are unreachable, and may know of other grants: {', '.join(absent)}"
            raise ControlError(f"{name} has no grant{what}; nothing was withdrawn", remedy)
        ends_writes = is_all or any(each.grant.kind in ("space", "namespace") for each in meant)
        revoker = Revoker(client, key, trust, force or not ends_writes)
        cut = revoker.cut(trust.keys(name), [each.id for each in meant])
        before_ms = trust.next_grant_ms(name, now_ms())
        for right in meant:  # one at a time, since the log positions may be large
            signed = key.sign(Withdrawal(right.id, cut, before_ms, is_all))
            revoker.publish(signed)
            trust.add([signed])
    _show(trust, [name], as_json)
    report_absent(answer["absent"])
    _report_overlaps(trust, name, named, "read")
    _report_role(trust, name, [(each.grant.kind, each.grant.pattern) for each in meant])


for _each in grant.commands.values():
    _each.params += join_options()
