"""The document that the Python program edits. Like that of a browser, it is a copy of the room's."""

from collections.abc import Callable
from contextlib import suppress

from pycrdt import TransactionEvent

from gossamer.crdt.core.root_errors import MeshError
from gossamer.mesh.integrations.yjs.document import Document
from gossamer.mesh.integrations.yjs.wire import InvalidMessage, decode_state_vector


class ProgramCopy:
    """Applies the program's edits to ``original``, and passes them to ``on_edit``.

    After an insertion inside a character, pycrdt emits an update that can never be applied, and that makes Yjs raise.
    It must not be stored. So ``reload`` removes it from ``original``, and each further edit raises ``end``.
    An edit that ``guard`` refuses ends the copy too, since pycrdt cannot undo it.
    """

    def __init__(
        self,
        original: Document,
        on_edit: Callable[[bytes], None],
        reload: Callable[[], None],
        guard: Callable[[], None],
    ) -> None:
        self.end: Exception | None = None
        self._original = original
        self._on_edit = on_edit
        self._reload = reload
        self._guard = guard
        self.document = Document(self._check)
        self.document.apply(original.update_since())

    def _check(self, event: TransactionEvent) -> None:
        if self.end is not None:
            raise self.end
        try:
            self._guard()
        except MeshError as refusal:
            refusal.add_note("This edit is not saved. Open the room again.")
            self.end = refusal
            raise
        client = self.document.doc.client_id
        state_vector = event.after_state  # type: ignore[attr-defined,unused-ignore]  # the stubs of pycrdt lack it
        clock = decode_state_vector(state_vector).get(client, 0)
        with suppress(InvalidMessage):
            self._original.apply(event.update)
        if self._original.clocks().get(client, 0) < clock:
            self.end = ValueError(
                "an edit inside a character has damaged this document, so its edits are no longer saved: open the "
                "room again, and convert each index with `text_offset`"
            )
            self._reload()
            raise self.end
        self._on_edit(event.update)
