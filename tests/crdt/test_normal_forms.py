"""Normalisation gives the results of ``unicodedata``, and leaves it no long run of marks to sort."""

import sqlite3
import sys
import unicodedata
from contextlib import closing
from functools import cache
from random import Random

import pytest

from gossamer.crdt.mirror.sql_functions import add_functions
from gossamer.crdt.table_files.columns import loosely

normalize = unicodedata.normalize
OTHERS = "aeAé ệᾷ한\u1112\u1161\u11abかｶ\u0b47\u0b3e\u034f😀…"  # U+034F is an accent that ends a run of marks


@cache
def marks() -> list[str]:
    """Return every character whose decomposition begins with a mark."""
    characters = map(chr, range(sys.maxunicode + 1))
    return [character for character in characters if unicodedata.combining(normalize("NFKD", character)[0])]


def unaccent(text: str) -> str:
    with closing(sqlite3.connect(":memory:")) as connection:
        add_functions(connection)
        return connection.execute("SELECT unaccent(?)", [text]).fetchone()[0]


@pytest.mark.parametrize("seed", range(3))
def test_results_equal_those_of_the_standard_library(seed: int) -> None:
    rng = Random(seed)
    for _ in range(200):
        alphabet = [*rng.sample(marks(), 4), *"\u0301\u0323\u3099\uff9e\u0f73"]
        share = rng.choice([0, 0.02, 0.5, 1])
        text = "".join(rng.choice(OTHERS if rng.random() < share else alphabet) for _ in range(rng.randrange(200)))
        kept = "".join(character for character in normalize("NFD", text) if not "\u0300" <= character <= "\u036f")
        assert unaccent(text) == normalize("NFC", kept)
        folded = normalize("NFKC", text).casefold()
        assert loosely(text) == "".join(c for c in folded if c.isprintable() and c not in " _-.")


@pytest.mark.parametrize("function", [unaccent, loosely])
def test_the_insertion_sort_of_the_standard_library_gets_no_long_run(function, monkeypatch) -> None:
    def counting(form: str, text: str) -> str:
        """Count the swaps that the sort would make, which are its time."""
        nonlocal swaps
        run: list[int] = []
        for character in "".join(normalize(form.replace("C", "D"), character) for character in text):
            rank = unicodedata.combining(character)
            run = [*run, rank] if rank else []
            swaps += sum(earlier > rank for earlier in run)
        return normalize(form, text)

    monkeypatch.setattr(unicodedata, "normalize", counting)
    for mark in marks():
        for separator in ("", "\u034f") if mark > "\u3000" else ("",):
            swaps = 0
            function("a" + f"\u1dcd{separator}{mark}\u20d2" * 12)
            assert swaps < 30, f"U+{ord(mark):04X}"
