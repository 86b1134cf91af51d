"""The part of a document that value types use."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import AbstractContextManager
from typing import TYPE_CHECKING, Any, Protocol

from crdt.core.actors import ActorTable
from crdt.core.clock import Dot
from crdt.core.path import Path, Step, WireStep

if TYPE_CHECKING:
    from crdt.core.causal import Op, Store


class Owner(Protocol):
    """The document of an object, as its handle and its ``Store`` see it.

    To write an operation, ask ``target`` for the object, name the dots it replaces with ``seen``, and ``write`` it.
    """

    @property
    def actor(self) -> str:
        """The name under which this document writes."""

    @property
    def index(self) -> int:
        """The number of ``actor``."""

    @property
    def actors(self) -> ActorTable:
        """All actors of the document, by number."""

    @property
    def actor_of(self) -> Callable[[str], str]:
        """The actor that a user's name for it means. Raises ``ValueError``."""

    @property
    def upcoming(self) -> int:
        """The sequence of the operation about to be written."""

    @property
    def forgets(self) -> bool:
        """Whether removed elements may be forgotten, so that no new one may hang on them."""

    def find(self, path: tuple[Step, ...], store: type[Store]) -> Any:
        """The object of that type at ``path``, or ``None``."""

    def target(self, path: Path | tuple[Step, ...], store: type[Store], expands: bool = True) -> Any:
        """``find`` for writing. Raises ``TypeClash`` or ``ObjectRemoved``. It ``expands`` a default."""

    def write(self, op: Op, checked: bool = False, found: Any = None) -> None:
        """Perform one local operation. ``checked``: ``target`` has just been asked for its place, and returned
        ``found``."""

    def seen(self, dots: Iterable[Dot]) -> tuple[int, ...]:
        """Others' dots as reference, seq, …, for the operation about to be written."""

    def refer(self, actor: str) -> int:
        """A reference to ``actor`` for the operation about to be written."""

    def spelled(self, path: Iterable[Step]) -> tuple[WireStep, ...]:
        """Steps in the shape they travel in, for the operation about to be written."""

    def deleting(self) -> AbstractContextManager[None]:
        """What is written inside only deletes."""

    def together(self) -> AbstractContextManager[None]:
        """What is written inside is kept whole or not at all."""

    def has_emptied(self, path: tuple[Step, ...], store: type[Store]) -> bool:
        """Whether the open transaction has emptied that object, so that only a default is left which it had hidden."""

    def excess(self, path: tuple[Step, ...]) -> int:
        """What the counter at ``path`` has too much, since several replicas have expanded its default."""

    def weakly(self, stamp: int) -> AbstractContextManager[None]:
        """Like ``together``. The registers that are written inside get ``stamp``."""

    def write_weakly(self, path: tuple[Step, ...], value: Any) -> None:
        """Write a register so that it loses to every concurrent ordinary write."""

    def shown_path(self, path: tuple[Step, ...]) -> tuple[str | int, ...]:
        """``path`` with indices, as they are now, for elements of lists."""

    def conflicts_below(self, path: tuple[Step, ...]) -> list[Any]:
        """The conflicts in the map or list at ``path``."""
