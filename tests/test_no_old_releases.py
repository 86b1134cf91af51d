"""Only ``mesh/migrations/`` knows the releases before 0.9, and no source deprecates anything."""

from __future__ import annotations

import ast
import functools
import io
import re
import tokenize
from collections.abc import Iterator
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parent.parent
FOLDERS = ("crdt", "mesh", "sim", "transport", "gossamer")
MIGRATIONS = ROOT / "mesh" / "migrations"

OLD_NUMBER = re.compile(r"(?<![\w.])v?0\.[1-8](?:\.\d+)?(?!\w|\.\d)")
OLD_NAME = re.compile(r"(?i)(?<![a-z0-9])(?<!\d_)0_[1-8](?![a-z0-9])")  # as in FILES_OF_0_5
# Such a number is taken for a release unless its context shows that it is something else.
NO_RELEASE = re.compile(
    r"""
      0\.\d\ ?(s|ms|MB|kB|%)(?!\w)        # a quantity
    | A2A\ 0\.3 | protocol\ 1\.0\ and\ 0\.3 | ^"0\.3"$  # the version of that protocol
    | \(measured:[^)]*\) | probability\ 0\.\d | 0\.\d,\ 1,\ 2 | 0\.1\ (\+|and)\ 0\.2\ is\ 0\.3
    | ELSE\ 0\.5\ END | sleep\(0\.\d\)    # code in a string
    """,
    re.VERBOSE,
)
DEPRECATION = re.compile(r"(Pending)?DeprecationWarning|FutureWarning|deprecated")


@functools.cache
def sources() -> dict[Path, str]:
    """The text of each module. The links in ``gossamer/`` lead to the other folders."""
    paths = {path.resolve() for folder in FOLDERS for path in (ROOT / folder).rglob("*.py*")}
    return {path: path.read_text(encoding="utf-8") for path in sorted(paths) if path.suffix in (".py", ".pyi")}


def mentions(source: str) -> Iterator[tuple[int, str]]:
    """Yield the line and text of each comment, string or name that mentions an old release."""
    if not (OLD_NUMBER.search(source) or OLD_NAME.search(source)):
        return
    for token in tokenize.generate_tokens(io.StringIO(source).readline):
        if token.type == tokenize.NUMBER:
            continue
        for line, text in enumerate(token.string.splitlines(), token.start[0]):
            if OLD_NAME.search(text) or OLD_NUMBER.search(NO_RELEASE.sub("", text)):
                yield line, text.strip()


def deprecations(source: str) -> Iterator[int]:
    """Yield each line that uses such a warning or the decorator, other than to filter the warnings of others."""
    if not DEPRECATION.search(source):
        return
    pending: list[ast.AST] = [ast.parse(source)]
    for node in pending:
        if isinstance(node, ast.Call) and ast.unparse(node.func).endswith(("catch_warnings", "filterwarnings")):
            continue
        if isinstance(node, ast.Name | ast.Attribute) and DEPRECATION.fullmatch(ast.unparse(node).rpartition(".")[2]):
            yield node.lineno
        pending += ast.iter_child_nodes(node)


def test_only_migrations_mention_a_release_before_0_9() -> None:
    wrong = [
        f"{path.relative_to(ROOT)}:{line}: {text}"
        for path, source in sources().items()
        if not path.is_relative_to(MIGRATIONS)
        for line, text in mentions(source)
    ]
    assert not wrong, "describe the stored data, or add a number that is no release to NO_RELEASE:\n" + "\n".join(wrong)


def test_no_source_emits_a_deprecation_warning() -> None:
    wrong = [f"{path.relative_to(ROOT)}:{line}" for path, source in sources().items() for line in deprecations(source)]
    assert not wrong, "\n".join(wrong)


def test_all_folders_are_searched() -> None:
    assert {path.relative_to(ROOT).parts[0] for path in sources()} == {*FOLDERS}


@pytest.mark.parametrize(
    "source",
    [
        "x = 1  # a node of 0.6 sends none",
        '"""First line.\n\nReleases up to 0.8."""',
        'f"{x} needs gossamer 0.7.1"',
        'RELEASES = {4: "0.5"}',
        "FILES_OF_0_5 = 1",
        "# it took 0.5 s in 0.4",
    ],
)
def test_a_planted_mention_is_found(source: str) -> None:
    assert [*mentions(source)]


@pytest.mark.parametrize(
    "source", ["x = 0.5  # takes 0.3 s", "# A2A 0.3", "# 0.9, 0.10, 0.25 and 10.0.0.1", "x = 10_000"]
)
def test_other_numbers_are_no_mention(source: str) -> None:
    assert not [*mentions(source)]


@pytest.mark.parametrize(
    "source",
    ["warnings.warn('x', DeprecationWarning)", "class Old(DeprecationWarning): ...", "@deprecated('x')\ndef f(): ..."],
)
def test_a_planted_deprecation_is_found(source: str) -> None:
    assert [*deprecations(source)]
