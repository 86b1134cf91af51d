"""The validators of an attrs class fail like those of any other model."""

from __future__ import annotations

import pytest

from gossamer.crdt import Document, InvalidValue

attrs = pytest.importorskip("attrs")


@attrs.define
class Unchecked:
    count: int


@attrs.define
class Checked:
    count: int = attrs.field(validator=attrs.validators.ge(0))


class Banned(Exception):
    pass


@attrs.define
class Strict:
    count: int

    def __attrs_post_init__(self) -> None:
        raise Banned("no record is good enough")


@pytest.mark.parametrize("model", [Checked, Strict])
def test_a_stored_record_that_a_validator_refuses_is_an_invalid_value(model: type) -> None:
    doc = Document("a")
    doc.table("stock", Unchecked)["tea"] = Unchecked(-1)
    with pytest.raises(InvalidValue):
        doc.table("stock", model)["tea"]
