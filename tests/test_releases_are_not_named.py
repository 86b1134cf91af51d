"""Outside ``compat`` and the formats of stored data, no code names a release.

A comment gives its reason in terms of today's behaviour, or of a stored format: "entries of format 3 have no delay".
"""

from __future__ import annotations

import io
import re
import tokenize
from collections.abc import Iterator
from fnmatch import fnmatch
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parent.parent
PACKAGES = ("crdt", "gossamer", "mesh", "sim", "transport")

COMPAT = ("mesh/compat/*", "crdt/compat/*", "transport/compat.py")
STORED_FORMATS = ("mesh/state/disk/data_format.py",)

NUMBER = r"(?<![\w.])0\.[1-9](?:\.0)?(?!\w|\.\d)"
RELEASE = re.compile(
    rf"{NUMBER}|_0_[1-9](?![0-9])|(?<![a-z])(?:earlier|older|previous)[\s_]+(?:release|member|gossamer)", re.IGNORECASE
)
NO_RELEASE = re.compile(
    "|".join(
        (
            rf"{NUMBER}(?:-0\.\d|(?:, \d+)+, then \d+)? (?:s|ms|kB|MB|%)(?!\w)",  # a quantity
            rf"(?:probability|measured:) {NUMBER}(?: to {NUMBER})?",
            rf"(?:A2A|1\.0 and) {NUMBER}",  # a version of that protocol
            rf"[=(,] ?{NUMBER} ?[,)]",  # an argument in an example
        )
    )
)
A2A_VERSION = ("mesh/extensions/a2a/request_info.py", '"0.3"')  # the one constant


def names_release(text: str) -> bool:
    return RELEASE.search(NO_RELEASE.sub("", text)) is not None


def words_of_python(source: str) -> Iterator[tuple[int, str]]:
    """Each comment, string and name, with its first line. Numbers in the code are left out."""
    for token in tokenize.generate_tokens(io.StringIO(source).readline):
        if token.type != tokenize.NUMBER:
            yield token.start[0], token.string


def words_of_script(source: str) -> Iterator[tuple[int, str]]:
    """Each line. Numbers before a comment are left out, unless a word precedes them as in a sentence."""
    for number, line in enumerate(source.splitlines(), 1):
        code, _, comment = line.partition("// ")
        yield number, re.sub(rf"(?<![A-Za-z] ){NUMBER}", "", code) + comment


def sources() -> Iterator[Path]:
    for package in PACKAGES:
        for path in sorted((ROOT / package).rglob("*")):
            name = path.relative_to(ROOT).as_posix()
            is_exempt = any(fnmatch(name, pattern) for pattern in (*COMPAT, *STORED_FORMATS))
            is_ours = not name.startswith("mesh/transport/") and "/vendor/" not in name
            if path.suffix in (".py", ".js") and is_ours and not is_exempt:
                yield path


def test_no_code_names_a_release() -> None:
    wrong = []
    for path in sources():
        name = path.relative_to(ROOT).as_posix()
        words_of = words_of_python if path.suffix == ".py" else words_of_script
        for line, text in words_of(path.read_text(encoding="utf-8")):
            if names_release(text) and (name, text) != A2A_VERSION:
                wrong.append(f"{name}:{line}: {text[:100]}")
    assert not wrong, "\n".join(wrong)


def test_each_exempt_pattern_names_a_file() -> None:
    names = [path.relative_to(ROOT).as_posix() for package in PACKAGES for path in (ROOT / package).rglob("*.py")]
    patterns = (*COMPAT, *STORED_FORMATS)
    assert [pattern for pattern in patterns if not any(fnmatch(name, pattern) for name in names)] == []


@pytest.mark.parametrize(
    ("source", "is_found"),
    [
        ("x = 1  # as in 0.3", True),
        ('"""Release 0.2 stored no caller."""', True),
        ('raise Error("upgrade to 0.4.0.")', True),
        ("def read_0_2(): ...", True),
        ('"""For an earlier\nrelease."""', True),
        ("has_older_members = True", True),
        ("PAUSE_S = 0.3  # a round takes 0.2 s", False),
        ("# Entries of format 3 have no delay.", False),
        ("# A client of A2A 0.3 sends it.", False),
        ("# msgspec 0.19 gets it wrong.", False),
    ],
)
def test_a_release_is_distinguished_from_other_numbers(source: str, is_found: bool) -> None:
    assert any(names_release(text) for _, text in words_of_python(source)) == is_found
