"""Reads the arguments of a call or task from ``--file`` and from standard input."""

from __future__ import annotations

import os
import stat
import sys
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from gossamer.mesh.cli.output.printer import complain
from gossamer.mesh.control.errors import Misused

if TYPE_CHECKING:
    from gossamer.mesh.extensions.agents.cli.arguments import Input


STDIN = "-"
FILE_BYTES_MAX = 8 << 20  # arguments have at most 4 MiB, and UTF-16 takes twice as much


def value_parameters[F: Callable[..., Any]](function: F) -> F:
    """Add VALUE, which may be several words, and ``--file``."""
    function = click.option(
        "--file", "-f", "files", metavar="[NAME=]FILE", multiple=True,
        help="Read VALUE, or the field NAME, from this file. - is standard input.",
    )(function)  # fmt: skip
    return click.argument("words", metavar="[VALUE | NAME=VALUE...]", nargs=-1)(function)


def read_input(words: Sequence[str], files: Sequence[str]) -> Input:
    """Read what ``value_parameters`` received. Raises ``Misused``, also for a VALUE that is broken JSON."""
    from gossamer.mesh.extensions.agents.cli.arguments import Document, Input, Pair, read_json

    if words and words[0] == STDIN:
        if _is_input_redirected():
            words, files = words[1:], [STDIN, *files]
        else:
            complain(
                "VALUE is the string '-', because standard input is not a pipe or file", "to type into it: --file -"
            )
    for word in words:
        name, _, path = word.partition("@")
        if path and (not name or name.endswith("=")) and os.path.isfile(path):  # noqa: PTH113 - any text, any length
            complain(f"{word!r} is sent as a string", f"to read that file: --file {name}{path}")
    documents, fields, paths = [], [], []
    for each in files:
        pair = None if os.path.exists(each) else Pair.of(each)  # noqa: PTH110
        paths.append(path := each if pair is None else str(pair.content))
        if paths.count(STDIN) > 1:
            raise Misused("standard input can be read only once", "put the other values into files")
        source = "standard input" if path == STDIN else path
        if pair is None:
            documents.append(Document(source, _content(path, source), path.lower().endswith(".json")))
        else:
            fields.append(Pair(pair.name, _content(path, source), pair.is_json, source))
    if len(documents) > 1:
        raise Misused("only one file can supply the whole VALUE", "name the field of each other one: --file NAME=FILE")
    if words and words[0].lstrip().startswith("{"):
        read_json(words[0], "VALUE")  # its errors need no schema, so they need no running node either
    return Input(words, documents[0] if documents else None, fields)


def _is_input_redirected() -> bool:
    try:
        return not stat.S_ISCHR(os.fstat(sys.stdin.fileno()).st_mode)  # a terminal, or /dev/null
    except OSError, ValueError, AttributeError:
        return False


def _content(path: str, source: str) -> bytes:
    try:
        if path != STDIN:
            with Path(os.path.expanduser(path)).open("rb") as file:  # noqa: PTH111 - stays as it is without a home
                content = file.read(FILE_BYTES_MAX + 1)
        else:
            content = sys.stdin.buffer.read(FILE_BYTES_MAX + 1) if sys.stdin else b""
    except OSError as failed:
        raise Misused(
            f"{source}: {failed.strerror}", "give --file the path of a file, or - for standard input"
        ) from None
    if len(content) > FILE_BYTES_MAX:
        remedy = "store it with `gossamer blob put`, and pass the reference"
        raise Misused(f"{source} has more than {FILE_BYTES_MAX >> 20} MiB, which is too much for an argument", remedy)
    return content
