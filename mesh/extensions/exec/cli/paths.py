"""Checks the files that the user has named, and decides what they are called on the machines."""

import os
from collections.abc import Sequence
from pathlib import Path, PurePath
from typing import NamedTuple

from gossamer.mesh.control.errors import Misused


class Given(NamedTuple):
    """A file or a directory. ``origin`` tells it from another with this ``name``, also after its project has moved."""

    name: str
    path: Path
    origin: str


def resolve(words: Sequence[str], others: Sequence[Given] = ()) -> list[Given]:
    """A path inside the working directory stays, and of any other only the last part does. Raises ``Misused``."""
    found: dict[str, Given] = {}
    taken = {other.name: other for other in others}
    for word in words:
        if not Path(word).exists() or not word:
            raise Misused(f"{word!r} is no file or directory", "nothing has run")
        typed = PurePath(word)
        path = Path(word).resolve() if typed.name in ("", "..") else Path(word).parent.resolve() / typed.name
        if typed.anchor or ".." in typed.parts:
            given = Given(path.name, path, str(path))
        else:
            given = Given(typed.as_posix(), path, typed.as_posix())
        if not given.name:
            raise Misused(f"{word!r} is the whole disk", "nothing has run")
        if taken.setdefault(given.name, given).path != path:
            text = f"{taken[given.name].path} and {path} would both be called {given.name}"
            raise Misused(text, "run the command in a directory above both, with relative paths")
        found[given.name] = given
    return [*found.values()]


def refuse_nested(inputs: Sequence[Given]) -> None:
    """The results of the inner one would lie among those of the outer one."""
    names = {given.name for given in inputs}
    if "." in names:
        raise Misused("the working directory cannot be an input", "name the files in it")
    for name in names:
        for parent in PurePath(name).parents:
            if parent.as_posix() in names:
                raise Misused(f"the input {name} is inside the input {parent.as_posix()}", "give only one of them")


def check_pattern(pattern: str) -> bytes:
    typed = PurePath(pattern)
    if typed.anchor or ".." in typed.parts or not typed.parts:
        remedy = "let the command copy other files there, as with: cp /var/log/app.log ."
        raise Misused(f"--collect takes a pattern inside the command's directory, got {pattern!r}", remedy)
    return os.fsencode(pattern)
