"""The rights that a restored writer takes over from its former logs change no value of a bounded counter."""

import pytest

from gossamer.crdt import Document
from gossamer.crdt.types.bounded import inherit


@pytest.mark.parametrize("restores", [1, 2, 3])
@pytest.mark.parametrize("unseen", [0, 4])
def test_a_concurrent_delete_cancels_them_as_far_as_it_saw_them(restores, unseen):
    writer, remover = Document("log 0"), Document("remover")
    writer.bounded_counter("stock").increment(3)
    remover.join(writer.snapshot())
    remover.delete("stock")
    remover.bounded_counter("stock").increment(5)
    writer.bounded_counter("stock").increment(unseen)
    for number in range(1, restores + 1):
        former = writer.actor
        writer = Document.load(writer.snapshot(), actor=f"log {number}")
        inherit(writer.bounded_counter("stock"), former)
    writer.join(remover.snapshot())
    stock = writer.bounded_counter("stock")
    assert stock.value == 5 + unseen
    assert stock.holders.get(writer.actor, 0) == unseen
