"""The merges, the costs and the examples in the manual's page on value types are true."""

from __future__ import annotations

import contextlib
import io
import re
from dataclasses import replace

import pytest

from tests.crdt.tables import PAGE, TYPES, Row, play, price, prices, rows

ROWS = [row for section in TYPES for row in rows(section)]


def test_every_type_has_merges_and_a_cost() -> None:
    assert all(rows(section) and prices(section) for section in TYPES)
    assert {each.kind for each in ROWS} >= {"set", "set-remove-wins", "flag", "flag-disable-wins"}


@pytest.mark.parametrize("row", ROWS, ids=[f"{each.section}: {' | '.join(each.cells)}" for each in ROWS])
def test_a_row(row: Row) -> None:
    assert play(row) == [row.cells[-1]] * 6


@pytest.mark.parametrize("section", TYPES)
def test_a_wrong_row_fails(section: str) -> None:
    """A row does not pass with the result of another row, nor with an unknown write."""
    merges = rows(section)
    for row, other in zip(merges, [*merges[1:], merges[0]], strict=True):
        if other.cells[-1] != row.cells[-1]:
            assert play(row) != [other.cells[-1]] * 6
    with pytest.raises(ValueError, match="means nothing"):
        play(replace(merges[0], cells=("shuffle", "–", "–", "–")))


@pytest.mark.parametrize("section", TYPES)
def test_the_bytes_of_a_write(section: str) -> None:
    for each in prices(section):
        assert price(each) == each.size, each.words


def test_the_examples_of_a_page() -> None:
    """Each block runs; what it prints is what stands behind ``# ->``."""
    text = PAGE.read_text(encoding="utf-8")
    blocks = re.findall(r"```python\n(.*?)```", text, flags=re.S)
    assert blocks
    names: dict[str, object] = {}
    for block in blocks:
        out = io.StringIO()
        with contextlib.redirect_stdout(out):
            exec(compile(block, PAGE, "exec"), names)
        assert out.getvalue().splitlines() == re.findall(r"# -> (.*)", block)
