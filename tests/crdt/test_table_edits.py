"""Another node's write arrives while an ``edit`` is open."""

from contextlib import nullcontext

import pytest

from gossamer.crdt import InvalidValue
from tests.crdt.models import sync
from tests.crdt.test_table_lists import tables_of


@pytest.mark.parametrize(
    ("remote", "merged"), [([8, 8, 6], [8, 4, 6]), ([4, 8, 8], [4, 4, 8]), ([8, 6, 8], None), ([8, 8], None)]
)
def test_an_edit_merges_or_refuses_plain_values_that_change_meanwhile(remote, merged):
    model, docs, here, there = tables_of(int, "ann", "bob")
    here["x"] = model([8, 8, 8])
    sync(*docs)
    with pytest.raises(InvalidValue) if merged is None else nullcontext(), here.edit("x") as record:
        record.items[1] = 4
        there["x"] = model(remote)
        sync(*docs)
    assert here["x"].items == (merged or remote)
