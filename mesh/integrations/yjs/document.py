"""A pycrdt document that takes updates in any order, its initial content, and offsets in its texts."""

import hashlib
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

from pycrdt import Doc, Text, TransactionEvent, XmlText, get_update, merge_updates

from gossamer.mesh.base.loggers import escaping_logger
from gossamer.mesh.integrations.yjs.outline import PAIR, Id, Outline, deletion_of, safe_to_split
from gossamer.mesh.integrations.yjs.wire import Decoder, InvalidMessage, decode_state_vector

log = escaping_logger("gossamer.yjs")

EMPTY = b"\0\0"  # the update without insertions and deletions
INITIAL_TRIALS = 20  # an encoding with two forms then passes for a fixed one in 2 of a million cases


class Document:
    """Wraps a pycrdt document. ``on_edit`` receives each change of ``doc`` that ``apply`` has not made.

    pycrdt mishandles an update that arrives before one that it depends on: it may never apply it, omits it from
    ``get_update``, and may omit it from events. So such updates are kept here, and are applied again with each later
    one.
    """

    def __init__(self, on_edit: Callable[[TransactionEvent], None] = lambda event: None) -> None:
        self._on_edit = on_edit
        self._is_applying = False
        self._has_changed = False
        self._begin()

    def _begin(self) -> None:
        self.doc: Doc[Any] = Doc()
        self._pending = EMPTY
        self._pairs: set[Id] = set()  # the second halves of the surrogate pairs that were applied
        self._subscription = self.doc.observe(self._on_transaction)

    def clear(self) -> None:
        self.close()
        self._begin()

    def close(self) -> None:
        """Stop observing. pycrdt never frees a document that has an observer."""
        self.doc.unobserve(self._subscription)

    @property
    def has_pending_insertions(self) -> bool:
        return has_insertions(self._pending)

    def clocks(self) -> dict[int, int]:
        """Return the next clock of each client that has inserted something."""
        return decode_state_vector(self.doc.get_state())

    def update_since(self, state_vector: bytes = b"\0") -> bytes:
        """Return all that a copy with this state vector lacks. Raises ``InvalidMessage``."""
        decode_state_vector(state_vector)  # pycrdt would allocate for any number of clients that it claims
        with _decoding():
            return merge(self.doc.get_update(state_vector), self._pending)

    def unknown_part(self, update: bytes) -> bytes:
        """Return ``update`` without the insertions that the document has. Raises ``InvalidMessage``."""
        [update] = safe_to_split([update], self.clocks().items())
        with _decoding():
            return get_update(update, self.doc.get_state())

    def deletion_before(self, update: bytes) -> bytes:
        """Return the deletion of the characters that ``update`` would split. pycrdt splits deleted ones correctly."""
        if not self._pairs:
            return EMPTY
        split_pairs = self._pairs & Outline(update).splits
        return merge(*map(deletion_of, sorted(split_pairs)))

    def apply(self, update: bytes) -> bool:
        """Return whether ``update`` had anything new. Raises ``InvalidMessage``, perhaps after applying a part."""
        was_pending = self._pending
        update = merge(was_pending, update)
        if PAIR.search(update):
            self._pairs.update(Outline(update).pairs)
        self._has_changed = False
        self._is_applying = True
        try:
            # Observers run at the end of the transaction, so their errors do not count as invalid data.
            with self.doc.transaction(), _decoding():
                self.doc.apply_update(update)
        except InvalidMessage:
            raise
        except Exception:
            log.exception("an observer of a Yjs document failed")
        finally:
            self._is_applying = False
        rest = self.unknown_part(update)
        self._pending = rest if _is_ahead(rest, self.clocks()) else EMPTY
        return self._has_changed or self._pending != was_pending

    def _on_transaction(self, event: TransactionEvent) -> None:
        if self._is_applying:
            self._has_changed = True
        else:
            self._on_edit(event)


def merge(*updates: bytes) -> bytes:
    """Return one update with the effect of all. It keeps deleted content. Raises ``InvalidMessage``."""
    filled = safe_to_split([update for update in updates if update != EMPTY])
    with _decoding():
        return filled[0] if len(filled) == 1 else merge_updates(*filled)


def without_deleted(update: bytes) -> bytes:
    """Return an update with the same effect, but without the content that it deletes. Raises ``InvalidMessage``."""
    doc: Doc[Any] = Doc()
    with _decoding():
        doc.apply_update(update)
        pending = get_update(update, doc.get_state())
        return merge(doc.get_update(), pending)


def has_insertions(update: bytes) -> bool:
    return update[0] != 0  # it begins with the number of clients that insert


def _is_ahead(rest: bytes, clocks: dict[int, int]) -> bool:
    """Whether an update inserts anything, or deletes something beyond ``clocks``."""
    if has_insertions(rest):
        return True
    deletions = Decoder(rest, offset=1)
    for _ in range(deletions.number()):
        client = deletions.number()
        for _ in range(deletions.number()):
            start = deletions.number()
            length = deletions.number()
            if start + length > clocks.get(client, 0):
                return True
    return False


@contextmanager
def _decoding() -> Iterator[None]:
    try:
        yield
    except BaseException as error:
        # A panic in Rust is not an `Exception`, and its class cannot be imported.
        if isinstance(error, Exception) or type(error).__module__ == "pyo3_runtime":
            raise InvalidMessage(f"invalid Yjs data: {error}") from None
        raise


def initial_update(fill: Callable[[Doc[Any]], object]) -> bytes:
    """Return the edits of ``fill`` as an update that is the same on all nodes, so that it counts once.

    Its client id is a hash of the content. Different edits under one id would make copies differ for ever.
    """

    def filled(client: int) -> Doc[Any]:
        doc: Doc[Any] = Doc(client_id=client)
        fill(doc)
        return doc

    trial = filled(0)
    update = trial.get_update()
    if 0 not in decode_state_vector(trial.get_state()):
        return update  # it has only applied an update, whose ids are fixed
    if any(filled(0).get_update() != update for _ in range(INITIAL_TRIALS - 1)):
        raise ValueError(
            "`initial` gives different updates for one room, so its content could appear twice. Use no times or random "
            "values, a `Map` in place of a dict, and one text attribute a call; or apply an update from a file"
        )
    client = int.from_bytes(hashlib.blake2b(update, digest_size=4).digest())
    return filled(client).get_update()


def text_offset(text: Text | XmlText, index: int, *, utf16: bool = False) -> int:
    """Return the offset that pycrdt needs for the character at ``index`` of ``text``.

    pycrdt counts UTF-8 bytes, and an edit at an offset inside a character damages the document. ``index`` counts
    characters as ``str`` does, or with ``utf16`` as JavaScript does. An embedded object counts as one character.

    Raises ``IndexError`` if ``index`` is outside the text, or inside a character.
    """
    plain = "".join(part if isinstance(part, str) else " " for part, _ in text.diff())
    encoding = "utf-16-le" if utf16 else "utf-32-le"
    width = 2 if utf16 else 4
    units = plain.encode(encoding)
    if not 0 <= index * width <= len(units):
        raise IndexError(f"index {index} is out of range for a text of length {len(units) // width}")
    try:
        return len(units[: index * width].decode(encoding).encode())
    except UnicodeDecodeError:
        raise IndexError(f"index {index} is inside a character") from None
