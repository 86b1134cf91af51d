"""Each carrier counts a value before it converts it, and that count never refuses a value that fits."""

from dataclasses import dataclass
from typing import Any

import msgspec
import pydantic
import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossamer import Agent, ValueRefused
from gossamer.crdt import ChangeTooLarge, Document
from gossamer.crdt.typed.packing import pack
from gossamer.crdt.typed.sizes import count_typed
from gossamer.mesh.extensions.consensus.recipes.values import encode_value
from gossamer.mesh.extensions.tasks.journal.errors import UnfitValue
from gossamer.mesh.extensions.tasks.journal.submission import prepare
from gossamer.mesh.messaging.content.body import encode_body
from gossamer.mesh.state.store import encode_record
from gossamer.sim import World
from tests.crdt.test_table_sizes import aliased, little_memory
from tests.mesh.control.test_client import connect
from tests.mesh.extensions.tasks.support import start


@dataclass
class Upload:
    content: Any


class Sparse(msgspec.Struct, omit_defaults=True):
    note: str = "a long default"


class Summarised(pydantic.BaseModel):
    hidden: str = pydantic.Field(exclude=True)
    shortened: str

    @pydantic.field_serializer("shortened")
    def shorten(self, text):
        return text[:1]


CARRIERS = {
    "map": (lambda value: Document("a").map("m").update(k=value), 256 << 10),
    "list": (lambda value: Document("a").list("l").append(value), 256 << 10),
    "defaults": (lambda value: Document("a").defaults(value), 1 << 30),
    "message": (encode_body, 256 << 10),
    "typed message": (lambda value: encode_body(Upload(value)), 256 << 10),
    "private record": (encode_record, 1 << 20),
    "key": (encode_value, 224 << 10),
    "task": (lambda value: prepare("job", value), 1 << 30),
}
LONG_TEXT = "ab " * 2_000_000
SHARING = {
    "deep": aliased(),
    "wide": aliased(8, 50),
    "texts": ["x" * 100_000] * 20_000,
    "keys": [{"k" * 100_000: 1}] * 15_000,
}


@pytest.mark.parametrize("carrier", CARRIERS)
@pytest.mark.parametrize("name", SHARING)
def test_a_value_that_shares_its_parts_is_refused_with_the_limit_and_the_field(carrier, name):
    write, limit = CARRIERS[carrier]
    with little_memory(), pytest.raises((ValueRefused, UnfitValue)) as refusal:
        write({"upload": SHARING[name]})
    assert "upload" in str(refusal.value)
    assert str(limit) in str(refusal.value)


@pytest.mark.parametrize(
    "write",
    [
        lambda doc: doc.text("t").append(LONG_TEXT),
        lambda doc: doc.text("t").edit(LONG_TEXT),
        lambda doc: doc.list("l").extend(["x" * 100_000] * 1000),
    ],
)
def test_an_oversized_write_to_a_text_or_list_is_refused_early(write):
    doc = Document("a")
    with little_memory(), pytest.raises(ValueRefused, match="at most 1048576 bytes"):
        write(doc)
    assert not doc.value


def test_a_transaction_ends_soon_after_it_has_become_too_large():
    entries = ((str(number), "x" * 300) for number in range(10_000))
    doc = Document("a")

    def fill():
        with doc.transaction():
            for key, entry in entries:
                doc.map("m")[key] = entry

    with pytest.raises(ChangeTooLarge):
        fill()
    assert next(entries, None) is not None
    assert not doc.value


def test_the_arguments_of_a_call_are_counted_by_nodes_and_clients():
    def setup(agent: Agent):
        agent.capability("echo")(lambda upload: 0)

    with World(seed=0) as world:
        (member,) = start(world, 1, setup)
        for host in (member, connect(world, member)):
            with pytest.raises(ValueRefused, match=r"limit of 4 MiB at `\$\.upload\["):
                world.run_in(host, host.node.call("echo", {"upload": aliased()}))


SCALARS = st.none() | st.booleans() | st.integers(-(1 << 63), 1 << 63) | st.floats() | st.text() | st.binary()
OBJECTS = st.datetimes() | st.times() | st.dates() | st.uuids() | st.just(Sparse())
VALUES = st.recursive(
    SCALARS | OBJECTS | st.builds(Summarised, hidden=st.text(), shortened=st.text()),
    lambda parts: (
        st.lists(parts)
        | st.lists(parts, max_size=2).map(lambda items: items * 16)
        | st.dictionaries(st.text() | st.integers(0, 9), parts)
        | st.builds(Upload, parts)
    ),
    max_leaves=8,
)


@given(VALUES)
def test_the_count_never_exceeds_the_encoded_size(value):
    size = len(pack(value))
    assert count_typed(value, size) <= size
