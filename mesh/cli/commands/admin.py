"""``gossamer admin``, ``invite`` and ``revoke``. Slow imports are deferred, so that help answers at once."""

from __future__ import annotations

import shlex
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from datetime import datetime
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from gossamer.mesh.cli.commands.dangers import announce, dry_run_option
from gossamer.mesh.cli.input.group import Command
from gossamer.mesh.cli.input.options import PathName, client_of, command, join_options, node_options
from gossamer.mesh.cli.input.times import now_ms, read_duration_ms
from gossamer.mesh.cli.output.printer import Output, complain
from gossamer.mesh.control.errors import ControlError, Misused, UnknownRequest
from gossamer.transport.system.console import protect_stdout

if TYPE_CHECKING:
    from gossamer.mesh.trust.admin_key import AdminKey
    from gossamer.mesh.trust.statements import Role
    from gossamer.mesh.trust.trust import Invitee, Trust
    from gossamer.transport.identity import NodeId

SKEW_MS_MAX = 60_000  # tolerated difference between this machine's clock and the node's

admin = click.Group("admin", help="Create and replace the administrator's key of an invitation-only mesh.")
admin.command_class = Command

key_option = click.option(
    "--key", "key_file", type=PathName(dir_okay=False), required=True, envvar="GOSSAMER_ADMIN_KEY",
    help="File of the administrator's key.",
)  # fmt: skip
force_option = click.option("--force", is_flag=True, help="Proceed even if that may undo confirmed writes.")
_json_option = click.option("--json", "as_json", is_flag=True, help="Print JSON.")


def _entropy(size: int) -> bytes:
    from gossamer.transport.system_env import SystemEnv

    return SystemEnv.entropy(size)


def read_trust(data: Path | None, mesh: str | None) -> Trust:
    """Fetch the statements of any running member."""
    from gossamer.mesh.trust.trust import Trust

    with client_of(data, mesh, is_any=True) as client:
        statements = client.ask("trust.statements")["statements"]
    trust = Trust(statements[0])
    trust.add(statements)
    return trust


@contextmanager
def administer(key: AdminKey, data: Path | None) -> Iterator[tuple[Any, Trust, dict[str, Any]]]:
    """Connect to a member of the mesh of ``key``. Yield the client, its trust statements, and the raw response."""
    from gossamer.mesh.trust.trust import Trust

    with client_of(data, key.mesh, is_any=True) as client:
        held = client.ask("trust.statements")
        if held["statements"][0] != key.charter:
            raise ControlError("the admin key and the node belong to different meshes", "check --key and --data")
        trust = Trust(key.charter, had_secret=held["had_secret"])
        trust.add([*held["statements"], *key.chain])
        if not key.is_spare and key.id not in trust.admins:
            raise ControlError("this admin key was replaced", "use the one that `gossamer admin replace` wrote")
        try:
            yield client, trust, held
        except ValueError as wrong:
            raise ControlError(f"nothing was changed: {wrong}") from None


class Revoker:
    """Ends a right in two steps: fetch the log positions up to which writes stay valid, then publish the statement."""

    def __init__(self, client: Any, key: AdminKey, trust: Trust, force: bool) -> None:
        self._client = client
        self._key = key
        self._trust = trust
        self._force = force
        self._notice = b""

    def cut(
        self, keys: Sequence[NodeId] | None = None, grants: Sequence[bytes] = (), namespace: str | None = None
    ) -> Any:
        from gossamer.mesh.trust.notice import Notice

        authors = None if keys is None else tuple(map(bytes, keys))
        self._notice = self._key.announce(Notice(_entropy(16), authors, tuple(grants), namespace), self._trust)
        if self._key.chain[1:]:  # the node may not know this key yet
            self._client.ask("trust.publish", statements=self._key.chain)
        return self._client.ask("trust.cut", keys=authors, namespace=namespace, force=self._force, notice=self._notice)

    def publish(self, signed: bytes) -> None:
        notice = b"" if self._force else self._notice
        self._client.ask("trust.publish", statements=[*self._key.chain, signed], notice=notice)


def report_absent(names: list[str]) -> None:
    """Warn about the members that a new statement has not reached."""
    if names:
        complain(f"unreachable now: {', '.join(names)}", "they receive the change when they reconnect")


@admin.command()
@key_option
@click.option("--spare", type=PathName(dir_okay=False), help="File of the spare key.  [default: FILE.spare]")
@click.option("--mesh", default="default", show_default=True, help="Name of the mesh.")
@click.option("--lifetime", metavar="TIME", default="7d", show_default=True, help="How long a certificate lasts.")
@_json_option
def create(key_file: Path, spare: Path | None, mesh: str, lifetime: str, as_json: bool) -> None:
    """Create the administrator's key of a mesh, and a spare key.

    The spare key can replace the other. No node needs either of them. Keep the spare key in another place.
    """
    from gossamer.mesh.cli.input.key_files import write_key
    from gossamer.mesh.trust.admin_key import AdminKey
    from gossamer.transport.mesh_keys import admission

    try:
        admission(mesh, secret=None, open=True)  # checks the name
    except ValueError as wrong:
        raise click.BadParameter(str(wrong), param_hint="--mesh") from None
    key, spare_key = AdminKey.create(mesh, _entropy, lifetime_ms=read_duration_ms(lifetime, "--lifetime"))
    spare = spare or Path(f"{key_file}.spare")
    write_key(key_file, key)
    try:
        write_key(spare, spare_key)
    except ControlError, OSError:
        key_file.unlink()
        raise
    Output(json=as_json).value(
        {"mesh": mesh, "id": str(key.id), "key": str(key_file), "spare": str(spare)},
        f"created {key_file} for the mesh {mesh}, and the spare key {spare}: move that to a safe place\n"
        f"next: gossamer invite NAME --key {key_file} --role admin",
    )


@admin.command()
@key_option
@click.option("--spare", type=PathName(dir_okay=False), required=True, help="File of the spare key.")
@click.option("--force", is_flag=True, help="Proceed even if members are unreachable.")
@node_options
def replace(key_file: Path, spare: Path, force: bool, data: Path | None, mesh: str | None, as_json: bool) -> None:
    """Replace the administrator's key, which may be lost or stolen. The new one is written to --key.

    The members, grants, revocations and private namespaces that the running node knows stay. Unused invitations expire.
    """
    from gossamer.mesh.cli.input.key_files import read_key, write_key

    spare_key = read_key(spare, mesh, is_spare=True)
    with administer(spare_key, data) as (client, trust, held):
        if (absent := sorted({*held["absent"], *held["left"]})) and not force:  # one that left may have run since
            why = (
                f"unreachable: {', '.join(absent)}. Changes that only these members know of would be undone: "
                "invitations, grants, revocations, and the privacy of namespaces"
            )
            remedy = (
                "start them. If only members that will not return are left, add --force, "
                "and then revoke those with the new key"
            )
            raise ControlError(why, remedy)
        key, statements = spare_key.replace_admins(trust, _entropy)
        write_key(key_file, key)
        client.ask("trust.publish", statements=statements)
    text = f"{key_file} is now the administrator's key; check who is invited: gossamer admin list"
    Output(json=as_json).value({"id": str(key.id), "key": str(key_file)}, text)


@admin.command()
@key_option
@click.option("--force", is_flag=True, help="Proceed even if members are uninvited or unreachable.")
@node_options
def close(key_file: Path, force: bool, data: Path | None, mesh: str | None, as_json: bool) -> None:
    """Finish migrating from a secret to invitations. The secret no longer admits nodes or clients.

    It names the members whose private keys other members have copied in backups.
    """
    from gossamer.mesh.base.extensions import entry_points, load
    from gossamer.mesh.cli.input.key_files import read_key
    from gossamer.mesh.trust.statements import Closure

    key = read_key(key_file, mesh)
    with administer(key, data) as (client, trust, held):
        if trust.is_mixed:
            others = [each["name"] for each in client.ask("members") if not each["role"] and each["state"] != "left"]
            if (late := sorted({*others, *held["absent"]})) and not force:
                why = f"not invited yet, or unreachable: {', '.join(late)}"
                raise ControlError(why, "start each with --invite and --secret-file, or add --force")
            revoker = Revoker(client, key, trust, force)
            revoker.publish(key.sign(Closure(revoker.cut())))
        for extension, target in entry_points("close").items():
            load(extension, target)(client)
    Output(json=as_json).value(True, "only invited nodes and clients are admitted")


@admin.command("list")
@node_options
def list_keys(data: Path | None, mesh: str | None, as_json: bool) -> None:
    """List every key that has used an invitation. That includes clients and revoked keys."""
    trust = read_trust(data, mesh)
    rows = [
        {"name": each.name, "id": str(key), "kind": _kind(each), **trust.describe(key)}
        for key, each in sorted(trust.invitees.items(), key=lambda pair: (pair[1].name, pair[0]))
    ]
    shown = [{**row, "id": row["id"][:8], **role_cells(row)} for row in rows]
    Output(json=as_json).table(shown, ("name", "kind", "id", "role", "ends"), full=rows)


def _kind(invitee: Invitee) -> str:
    if invitee.is_client:
        return "client"
    return "replica" if invitee.is_replica else "node"


def role_cells(row: dict[str, Any]) -> dict[str, Any]:
    """The role of a member and the end of its certificate, for a table."""
    ends = row["ends_ms"] and datetime.fromtimestamp(row["ends_ms"] // 1000).strftime("%Y-%m-%d %H:%M")
    return {"role": "revoked" if row["revoked"] else row["role"] or "not invited", "ends": ends}


@command()
@click.argument("name")
@key_option
@click.option(
    "--role", type=click.Choice(("reader", "writer", "admin"), case_sensitive=False), default="writer",
    show_default=True, help="A node with the role admin also renews the certificates of all members.",
)  # fmt: skip
@click.option("--replicas", type=int, metavar="N", help="Admit up to N nodes that run at the same time.")
@click.option(
    "--expires", metavar="TIME", default="7d", show_default=True,
    help="A node has to reach a member within this time. Replicas get 365d unless you set it.",
)  # fmt: skip
@click.option("--mesh", default=None, help="Check that the key is for this mesh.")
@_json_option
def invite(
    name: str, key_file: Path, role: Role, replicas: int | None, expires: str, mesh: str | None, as_json: bool
) -> None:
    """Print an invitation for one node or client, or for several replicas. Pass it to --invite.

    This needs no running node. The line is a secret: the first to use it becomes NAME.

    Replicas share the role and the grants of NAME, and handlers see NAME as their caller. Each is called NAME, a dash,
    and its own name or short id; a name that already begins so is kept. One too many waits up to 45 s for another
    to end. Replicas that have joined can always return, and each side of a partition admits up to N, so
    `gossamer doctor` reports a surplus. Each start with an empty data directory uses one of 1,000 keys.
    """
    from gossamer.mesh.base.node_names import NAME_BYTES_MAX, is_name
    from gossamer.mesh.cli.input.key_files import read_key

    if not is_name(name):
        raise click.BadParameter(f"the name must have 1 to {NAME_BYTES_MAX} printable bytes", param_hint="NAME")
    is_default = click.get_current_context().get_parameter_source("expires") is click.core.ParameterSource.DEFAULT
    valid_ms = None if is_default else read_duration_ms(expires, "--expires")
    key = read_key(key_file, mesh)
    try:
        made = key.invite(name, role, now_ms(), _entropy, valid_ms, replicas)
    except ValueError as wrong:
        raise click.BadParameter(str(wrong), param_hint="--replicas") from None
    protect_stdout()
    Output(json=as_json).value(made.text, made.text)


@command()
@click.argument("member")
@key_option
@click.option(
    "--unused", is_flag=True, help="Revoke only unused invitations for the name MEMBER, and admit no further replicas."
)
@force_option
@dry_run_option
@node_options
def revoke(
    member: str, key_file: Path, unused: bool, force: bool, data: Path | None, mesh: str | None, as_json: bool
) -> None:
    """Remove MEMBER for good: a name with all its invitations so far, one replica, or the id of one key.

    Its writes count as far as reachable members have them now. It refuses if unreachable ones may hold further
    confirmed writes, or if the voters would lose their majority. Each member closes its links when the news arrives.

    MEMBER hands nothing over: tasks, blobs and partial spaces that no other member holds are lost. If you still trust
    it, stop it first. If MEMBER has taken backups, the command names the members whose keys are in them.

    An invitation counts as unused if the node has not heard of its use, so avoid --unused on a partitioned node.
    Do not restart a member with an invitation that has been ended: that can revoke its key.
    """
    from gossamer.mesh.base.escaping import escape
    from gossamer.mesh.base.extensions import entry_points, load
    from gossamer.mesh.cli.input.key_files import read_key

    key = read_key(key_file, mesh)
    with administer(key, data) as (client, trust, held):
        name_or_id = _replica_id(member, trust, client) or member
        meant = _unused_name(name_or_id, trust) if unused else _resolve(name_or_id, trust)
        keys = trust.keys(meant) if isinstance(meant, str) else [meant]
        if unused:
            announce([])
        else:
            _announce_removal(client, keys, trust, force)
        behind_ms = held["now_ms"] - now_ms()
        until_ms = held["now_ms"] if behind_ms < -SKEW_MS_MAX else now_ms()  # a future date would block the name
        revoker = Revoker(client, key, trust, force)
        if unused:
            revocation = key.revoke_unused(member, trust, until_ms)
        else:
            revocation = key.revoke(meant, trust, until_ms, revoker.cut)
        revoker.publish(revocation)
        Output(json=as_json).value(True, f"revoked {'the unused invitations for ' if unused else ''}{escape(member)}")
        if not unused:
            for extension, target in entry_points("revoke").items():
                load(extension, target)(client, trust, keys)
    if unused and (users := [each.short for each in trust.keys(member) if not trust.is_revoked(each)]):
        complain(
            f"these keys have used an invitation for {escape(member)}, and stay members: {', '.join(users)}",
            "if one of them is not yours: gossamer revoke ID",
        )
    if not isinstance(meant, str):
        _report_open_invitation(trust, meant)
    if isinstance(meant, str) and abs(behind_ms) > SKEW_MS_MAX:
        complain(
            f"this clock and the node's differ by {abs(behind_ms) // 1000} s: an unused invitation may remain valid",
            "correct the clocks, and repeat this command",
        )
    report_absent([each for each in held["absent"] if unused or each != member])
    if trust.is_mixed:
        complain("the secret still lets the member join with a new key", f"gossamer admin close --key {key_file}")


def _announce_removal(client: Any, keys: Sequence[NodeId], trust: Trust, force: bool) -> None:
    """Check the voters' majority before a revocation. That is final, so a later warning would be useless."""
    from gossamer.mesh.base.dangers import Removal

    voters = []
    with suppress(UnknownRequest):  # a node without consensus
        groups = client.ask("voters.status")
        voters = [[voter for voter in group["voters"] if voter["role"] != "learner"] for group in groups]
    ids = {str(key) for key in keys if not trust.is_revoked(key)}
    removal = Removal(ids, client.ask("status").get("spaces", []), voters)
    announce(removal.losses())
    if removal.ends_majority and not force:
        raise ControlError(
            "nothing was revoked, since the voters would have no majority",
            "first run `gossamer voters replace`, `remove` or `recover`; or add --force",
        )


def _refuse_if_renamed(name: str, trust: Trust) -> None:
    """Refuse to revoke a name whose invitation was used by a renamed member, which would be revoked too."""
    users = [trust.invitees[key] for key in trust.keys(name) if not trust.is_revoked(key)]
    if others := sorted({each.name for each in users} - {name}):
        remedy = f"to remove that member: gossamer revoke {shlex.quote(others[0])}"
        if ids := [each.key.short for each in users if each.name == name]:
            remedy += f". To remove only the present {name}: gossamer revoke {ids[0]}"
        why = f"an invitation for {name} was used by the member that is now called {', '.join(others)}"
        raise ControlError(f"{why}; nothing was revoked", remedy)


def _replica_id(name: str, trust: Trust, client: Any) -> str | None:
    """Return the id of the replica that is listed as ``name``. Only the list of members has the names of replicas."""
    replicas = {str(key) for key, each in trust.invitees.items() if each.is_replica and not each.is_revoked}
    if not replicas or any(each.name == name and not each.is_revoked for each in trust.invitees.values()):
        return None
    rows = [row for row in client.ask("members") if row["name"] == name and row["id"] in replicas]
    if len(rows) > 1:
        listed = ", ".join(f"{row['id'][:8]} ({row['state']})" for row in rows)
        raise Misused(f"several replicas are called {name}; nothing was revoked", f"give the id of one: {listed}")
    return rows[0]["id"] if rows else None


def _report_open_invitation(trust: Trust, revoked: NodeId) -> None:
    invitation = trust.invitation_of(revoked)
    if trust.invitees[revoked].is_replica and not trust.cutoffs(invitation):
        complain(
            "the revoked replica's invitation still admits new replicas",
            f"if that has leaked: gossamer revoke {shlex.quote(invitation.name)} --unused, and then invite them again",
        )


def _keys_with_id(id: str, trust: Trust) -> list[NodeId]:
    return [each for each in trust.invitees if id.lower() in (str(each), each.short)]


def _unused_name(name: str, trust: Trust) -> str:
    if not trust.keys(name) and (keys := _keys_with_id(name, trust)):
        remedy = f"to end unused invitations: gossamer revoke {shlex.quote(trust.invitees[keys[0]].name)} --unused"
        why = f"--unused takes a name, and {name} is the id of a member; nothing was revoked"
        raise Misused(why, f"{remedy}. To remove that member, leave out --unused")
    return name


def _resolve(member: str, trust: Trust) -> str | NodeId:
    from gossamer.mesh.cli.input.spelling import choices

    names = sorted({each.name for each in trust.invitees.values()})
    _refuse_if_renamed(member, trust)
    if member in names:
        return member
    keys = _keys_with_id(member, trust)
    if len(keys) > 1:
        raise Misused(f"several member ids begin with {member}", "give the whole id: gossamer admin list --json")
    if not keys:
        remedy = f"{choices(member, names, 'members')}. If it has not joined yet, add --unused"
        if trust.rights(member):
            remedy += ". For a caller of a gateway or the page, remove its token or use `gossamer grant withdraw`"
        raise ControlError(f"no invited member has the name or id {member!r}", remedy)
    return keys[0]


for _each in (replace, close, list_keys, revoke):
    _each.params += join_options()
