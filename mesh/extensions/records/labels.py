"""The fields of a task's summary (its head) by which a keeper indexes it, and the filters of a task list."""

from typing import Annotated

import msgspec
from msgspec import Meta, Struct

from gossamer.mesh.extensions.records.task_names import id_of
from gossamer.mesh.extensions.records.wire import Number


class Label(Struct, frozen=True, gc=False):
    """The keys of a head that lists filter by. A head is a map, so these names are stored bytes."""

    name: str = ""
    namespace: str = ""
    state: str = ""
    at_ms: int = 0  # when the task was submitted
    ended_ms: int | None = None
    question: str | None = None


class Query(Struct, array_like=True, frozen=True, gc=False):
    """Selects the newest ``limit`` of the records that match. Empty filters match all."""

    name: str | None = None
    namespace: str | None = None
    states: tuple[str, ...] = ()
    since_ms: int | None = None
    limit: Number = 0  # 0 means no limit
    prefix: Annotated[str, Meta(pattern=r"^[^/]{0,128}\Z")] = ""  # of the id
    with_sealed: bool = True  # False if no sealed record can match, so the disk need not be read
    is_asking: bool = False  # only tasks with an open question
    task_key: str | None = None  # with which the task was submitted

    def matches(self, key: str, name: str, namespace: str, state: str, at_ms: int, question: str | None = None) -> bool:
        """Whether a record with this key and label passes the filters."""
        return (
            (not self.states or state in self.states)
            and self.name in (None, name)
            and self.namespace in (None, namespace)
            and (self.since_ms is None or at_ms >= self.since_ms)
            and (not self.is_asking or question is not None)
            and key.startswith(self.prefix)
            and (self.task_key is None or key.startswith(id_of(namespace, name, self.task_key)))
        )


_decode_label = msgspec.msgpack.Decoder(Label).decode
decode_query = msgspec.msgpack.Decoder(Query).decode


def label_of(head: bytes) -> Label:
    """Return the label in a head, or an empty one if the head has another form."""
    try:
        return _decode_label(head)
    except msgspec.DecodeError:
        return Label()
