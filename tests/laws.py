"""Laws every replicated value obeys, written once. They take states that were reached, as snapshots."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from gossamer.crdt import ActorReused, Document, Event, LogClosed, fold
from gossamer.crdt.core.clock import INDEX_MASK
from gossamer.crdt.core.value import canonical
from gossamer.crdt.sequence.nested import REVIVED, ListStore
from tests import inside


def joined(*snapshots: bytes) -> Document:
    """A fresh observer that joined them in this order."""
    doc = Document("observer")
    for each in snapshots:
        doc.join(each)
    return doc


def require_join_laws(one: bytes, other: bytes, third: bytes) -> None:
    """Join is commutative, associative and idempotent, and goes only up."""
    assert state(joined(one, other)) == state(joined(other, one)), "not commutative"
    left = joined(joined(one, other).snapshot(), third)
    right = joined(one, joined(other, third).snapshot())
    assert state(left) == state(right), "not associative"
    assert state(joined(one, one)) == state(joined(one)), "not idempotent"
    assert state(joined(one, joined(one, other).snapshot())) == state(joined(one, other)), "absorption"
    assert joined(one, other).clock == joined(one).clock.join(joined(other).clock), "the clock of a join"


def told(doc: Document, take: Callable[[], list[Event]]) -> list[Event]:
    """Events tell all: folded over what ``doc`` showed before ``take`` they give what it shows after it, also when a
    part was refused."""
    shown = doc.value
    try:
        events = take()
    except (ActorReused, LogClosed) as refused:
        assert canonical(fold(shown, refused.events)) == canonical(doc.value), "a change without an event"
        raise
    assert canonical(fold(shown, events)) == canonical(doc.value), "a change without an event"
    return events


def require_sound(doc: Document) -> None:
    """Every text and list of it is one tree, read in order, with the right counts and no element lost or doubled."""
    from gossamer.crdt.sequence.fugue import children_by_edge, in_order
    from gossamer.crdt.sequence.sequence import SequenceStore
    from gossamer.crdt.sequence.span import as_list

    def look(node: Any) -> None:
        for _, store in node.inside():
            look(store)
            if isinstance(store, ListStore):
                shown = [name for _, name in store.shown() if name is not None]
                assert len(set(shown)) == len(shown), "an object in two places"
                names = dict.fromkeys(name for name, _ in store.inside())
                for name in (*names, *shown):
                    if store.named_element(name) in store.slots:
                        continue  # forged
                    held = store.content_of(name)
                    assert not store.table().live(name) or held is not None, "an object that is live and does not show"
                    assert held != REVIVED or store.table().live(name), "an object that shows and is gone"
            if isinstance(store, SequenceStore):
                spans = list(store.spans)
                authors = store.authors
                assert in_order(store.root, spans) == spans and store.spans.count() == len(spans)
                store = store.copy()  # look-ups unpack spans, and the document must stay as it is
                for edge, children in children_by_edge(spans).items():
                    assert store.children(edge) == as_list(children) == sorted(as_list(children), key=store.rank)
                assert store.spans.live == sum(each.size for each in spans if each.live) == len(store.content())
                assert all((each.content is not None) is each.live for each in spans)
                assert all(len(each.content) == each.size for each in spans if each.live)
                for actor, author in authors.items():
                    mine = sorted((each for each in spans if each.first & INDEX_MASK == actor), key=lambda e: e.first)
                    indexed = store.spans_among(actor, 1, author.count)
                    assert [(span.first, span.size) for span, _, _ in indexed] == [(it.first, it.size) for it in mine]
                    total = sum(each.size for each in mine)
                    assert total < author.count if author.has_gaps else total == author.count
                    if author.tail is not None:
                        assert author.tail is mine[-1] and author.tail.live and not author.has_gaps
                        assert not author.tail.right, "typed on past what hangs there"
                for index in range(store.spans.live):
                    assert store.index_of(store.element_at(index)) == index

    look(inside.root(doc))


def require_same(docs: list[Document]) -> None:
    """Equal clocks mean equal states: values, digests, and canonical bytes but for the stamp."""
    first = state(docs[0])
    for each in docs[1:]:
        assert each.clock == docs[0].clock
        assert state(each) == first


def state(doc: Document) -> tuple[object, ...]:
    """All there is to compare of a document, what removals left behind included."""
    from gossamer.crdt.engine import snapshot

    raw = snapshot.write(inside.root(doc), doc.actors, inside.clock(doc), 0)
    kept = doc.digest()
    inside.put(doc, digest=None)
    assert doc.digest() == kept, "a key that was changed unnoticed"
    return raw, kept, repr(doc.value)
