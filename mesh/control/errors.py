"""Errors of commands, with their exit codes."""

from typing import Any

COMMANDS = {  # replacements for the Python calls that a node's errors name: the reader here has a shell
    "`node.agents()`": "`gossamer agents`",
    "`node.dead_letters()`": "gossamer dead-letters",
    "`node.discard_letters()`": "gossamer pending-letters discard",
    "`node.drop_space()`": "`gossamer drop-space`",
    "`node.members()`": "gossamer members",
    "`node.retire()`": "gossamer retire",
    "`node.tasks()`": "`gossamer task list`",
}


class ControlError(Exception):
    """A command failed. ``exit_code`` is the command's exit code, and ``remedy`` is what the user should do."""

    exit_code = 1

    def __init__(self, text: str, remedy: str = "") -> None:
        super().__init__(text)
        self.text = text
        self.remedy = remedy


class Misused(ControlError):
    """The command's arguments are invalid, whether or not a node runs."""

    exit_code = 2


class NoNode(ControlError):
    """No running node was found, or several were and none was named. No request was sent."""

    exit_code = 3


class SecretChanged(ControlError):
    """A member has stopped, since the node whose secret it had taken has another one. No supervisor restarts it."""

    exit_code = 4


class Refused(ControlError):
    """The node responded with an error. ``kind`` is the name of that error's class."""

    def __init__(self, kind: str, text: str) -> None:
        for call, command in COMMANDS.items():
            text = text.replace(call, command)
        super().__init__(text)
        self.kind = kind

    @staticmethod
    def of(value: list[Any]) -> Refused:
        """Create one from an error as ``error_values`` encodes it, without importing that error's class."""
        _, kind, text, _ = value
        if kind == "NoSuchRequest":
            return UnknownRequest(text)
        return Refused(kind, " ".join(text.split()) or kind)


class UnknownRequest(Refused):
    """The node does not know the request, as after an upgrade. Nothing was done."""

    def __init__(self, text: str) -> None:
        from gossamer.mesh.base.version import own_version

        super().__init__("UnknownRequest", text)
        self.remedy = f"restart the node with this gossamer ({own_version()}), or use the gossamer that started it"


class OutdatedNode(ControlError):
    """The node is too old for this command to speak with it. Nothing was done."""

    def __init__(self, data: object) -> None:
        super().__init__(
            f"the node in {data} runs a release that is too old for this gossamer",
            "stop it with Ctrl-C or SIGTERM and upgrade it (docs/operations/upgrading.md), "
            "or use the gossamer that started it",
        )


class Unanswered(ControlError):
    """The connection ended, or no answer came in time. The request may or may not have taken effect."""

    @staticmethod
    def in_time() -> Unanswered:
        return Unanswered("the node does not answer", "it may be stuck or overloaded; try again")


class ConnectionLost(Unanswered):
    """The connection ended before the answer."""
