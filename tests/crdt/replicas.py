"""A few documents by name: apart, told, met, and asked what may go."""

from __future__ import annotations

from gossamer.crdt import Document
from tests.crdt.old_rounds import OldDocument
from tests.laws import require_same
from tests.strategies import wire


def apart(*actors: str) -> list[Document]:
    return [Document(actor) for actor in actors]


def meet(*docs: Document) -> None:
    """Everybody gets everything, and all are alike then."""
    for source in docs:
        for target in docs:
            target.apply(wire(source.changes_since(target.clock)))
    require_same(list(docs))


def tell(source: Document, *others: Document) -> None:
    """The others get what they lack."""
    for each in others:
        each.apply(wire(source.changes_since(each.clock)))


def known(*names: str, document: type[Document] = Document) -> list[Document]:
    """Documents whose actors have written and heard of each other."""
    docs = [document(name) for name in names]
    for doc in docs:
        doc.register("z").set(1)
    for one in docs:
        tell(one, *docs)
    return docs


def known_in_0_8(*names: str) -> list[OldDocument]:
    """Like ``known``, with documents that purge tombstones as release 0.8 did."""
    return known(*names, document=OldDocument)


def collected(leader: OldDocument, *others: OldDocument) -> int:
    """One round of release 0.8; what makes everybody forget is told to nobody yet."""
    leader.collect_garbage()
    tell(leader, *others)
    for each in others:
        each.collect_garbage(lead=False)
        tell(each, leader)
    return leader.collect_garbage(lead=False)
