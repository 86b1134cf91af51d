"""Errors of clients."""

from gossamer.crdt.core.root_errors import MayHaveHappened

__all__ = ["MeshUnreachable"]


class MeshUnreachable(MayHaveHappened, ConnectionError):
    """A client found no member that admits it. The text names each address that it tried, and what came of that.

    ``may_take_effect``: a member had received the request before its connection ended.
    """

    def __init__(self, why: str, *, may_take_effect: bool = False) -> None:
        outcome = "The request may have taken effect" if may_take_effect else "Nothing was sent"
        super().__init__(f"{why}. {outcome}")
        self.why = why
        self.may_take_effect = may_take_effect
