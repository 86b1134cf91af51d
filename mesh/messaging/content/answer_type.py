"""Converts answers to the type that the caller expects: ``node.request(…, returns=Bill)``."""

from __future__ import annotations

from typing import Any, TypeVar

from mesh.base.errors import HandlerFailed
from mesh.messaging.content.body import BodyRefused, body_as
from mesh.transport.identity import NodeId

T = TypeVar("T")


def answer_as(wanted: type[T], answer: Any, peer: NodeId, name: str) -> T:
    """Convert an answer to the type ``wanted``. Raises ``HandlerFailed``, which names the field that does not fit."""
    try:
        return body_as(answer, wanted)  # type: ignore[no-any-return]
    except BodyRefused as error:
        raise HandlerFailed(peer, name, f"it ran, but its answer does not have the expected type: {error}") from None
