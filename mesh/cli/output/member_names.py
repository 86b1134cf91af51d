"""Resolves node ids to member names, for the output of commands."""

from contextlib import suppress

from gossamer.mesh.base.escaping import escape
from gossamer.mesh.control.errors import ControlError
from gossamer.mesh.control.machine.connection import Client

ID_LETTERS = 51  # letters that identify the node: in the text of an actor, the 52nd includes a bit of its log id


class MemberNames:
    """The names of the members, by id. They are fetched from the node when an unknown id appears."""

    def __init__(self, client: Client) -> None:
        self._client = client
        self._known: dict[str, str] = {}

    def of(self, who: str) -> str:
        """Return the escaped name for a node id or an actor, or the first letters of an id that is not a member's."""
        node = who[:ID_LETTERS]
        if node not in self._known:
            with suppress(ControlError):
                members = self._client.ask("members", wait=5.0)
                self._known |= {member["id"][:ID_LETTERS]: member["name"] for member in members}
        return escape(self._known.setdefault(node, node[:8]))
