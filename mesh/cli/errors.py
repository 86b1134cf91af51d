"""Errors of commands, with their exit codes."""

from __future__ import annotations

COMMANDS = {  # for the calls that an error of a node names: whoever reads it here has a shell
    "`node.agents()`": "`gossamer agents`",
    "`node.dead_letters()`": "`gossamer dead-letters`",
    "`node.discard_letters()`": "`gossamer pending-letters discard`",
    "`node.drop_space()`": "`gossamer drop-space`",
    "`node.members()`": "`gossamer members`",
    "`node.retire()`": "`gossamer retire`",
    "`node.tasks()`": "`gossamer task list`",
}


class ControlError(Exception):
    """A command could not do what it was asked. ``exit_code`` is the command's, ``remedy`` what to do now."""

    exit_code = 1

    def __init__(self, text: str, remedy: str = "") -> None:
        super().__init__(text)
        self.text, self.remedy = text, remedy


class Misused(ControlError):
    """What was asked makes no sense, whatever runs."""

    exit_code = 2


class NoNode(ControlError):
    """No running node was found, or more than one and none was named. Nothing was asked."""

    exit_code = 3


class Refused(ControlError):
    """The node answered with an error. ``kind`` is its class there."""

    def __init__(self, kind: str, text: str) -> None:
        for call, command in COMMANDS.items():
            text = text.replace(call, command)
        super().__init__(text)
        self.kind = kind


class UnknownRequest(Refused):
    """The node runs another version, which does not know ``what``. Nothing was done. ``theirs``: None if unknown."""

    def __init__(self, what: str, theirs: str | None, ours: str) -> None:
        if theirs == ours:
            versions = f"it and this command are different builds of gossamer {ours}"
        else:
            versions = f"it runs {f'gossamer {theirs}' if theirs else 'another version'}, and this command is {ours}"
        super().__init__("UnknownRequest", f"the running node does not know {what}: {versions}")
        self.remedy = "restart the node with this gossamer, or use the gossamer that started it"


class Unanswered(ControlError):
    """The connection ended, or nothing came in time: what was asked may have happened, or not."""


class WentAway(Unanswered):
    """The connection ended before the answer. What only looks may be asked again."""
