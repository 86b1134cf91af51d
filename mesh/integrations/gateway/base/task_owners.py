"""Access control for tasks at gateways: records which external caller owns a task, and decides who may see it."""

from contextlib import suppress
from typing import Any

import msgspec

VIA = " (gateway client)"  # after the caller's name in ``by``, which lists of tasks have without reading each task


class Origin(msgspec.Struct, frozen=True, omit_defaults=True):
    """What a gateway stores as the ``about`` of a task. It is stored, so fields can only be added.

    ``context`` is the id of its A2A conversation, and ``message`` the one that started it, as protobuf. ``agent`` is
    the agent that the caller addressed, or "" for any. ``is_anonymous``: its gateway admits everyone; a gateway of
    a task of format 2 lacks that. ``result`` is the schema of the task's result, which is needed also when no
    agent offers the task any more. ``form_key`` protects the state of its MCP forms, and no client may see it.
    """

    caller: str
    namespace: str
    context: str
    message: bytes = b""
    agent: str = ""
    is_anonymous: bool | None = None
    result: dict[str, Any] | None = None
    form_key: str = ""


def origin_in(about: Any) -> Origin | None:
    """Return the origin in the ``about`` of a task, or None if a member submitted it."""
    with suppress(msgspec.ValidationError):
        return msgspec.convert(about, Origin)
    return None


class Scope(msgspec.Struct, frozen=True):
    """The caller of a request, and the agent that it addresses ("" for any).

    ``caller`` is None for a member of the mesh. ``is_known`` is false at a gateway that admits everyone.
    ``former_name`` is the name of this caller in tasks of format 2, if that differs.
    """

    namespace: str = "default"
    caller: str | None = None
    is_known: bool = True
    agent: str = ""
    former_name: str | None = None

    @property
    def by(self) -> str:
        """The submitter that is recorded with a task; "" stands for the node."""
        return "" if self.caller is None else self.caller + VIA

    @property
    def sees_members(self) -> bool:
        """Whether it sees the tasks that members have submitted."""
        return self.caller is None or not self.is_known

    def may_see(self, namespace: str, agent: str | None, origin: Origin | None) -> bool:
        """Whether a task of this namespace, for this agent and of this origin is visible to this caller."""
        addressed = agent if origin is None else origin.agent
        if namespace != self.namespace or (self.agent and addressed and addressed != self.agent):
            return False
        if origin is None or self.caller is None:
            return self.sees_members
        if origin.is_anonymous is None:
            # It is of format 2. In a later record, the former name is that of another caller.
            return origin.caller in (self.caller, self.former_name)
        return origin.caller == self.caller and origin.is_anonymous != self.is_known
