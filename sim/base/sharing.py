"""What a test shares with its machines on purpose: the argument ``share=``."""

import os
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import TypeAlias

Shareable: TypeAlias = str | os.PathLike[str] | tuple[str, int]


class Shared:
    """The modules, real files and real servers that ``share=`` has named, for a world or for one machine."""

    def __init__(self, things: Iterable[Shareable] = ()) -> None:
        self.modules: list[str] = []
        self.paths: list[str] = []  # absolute, and without symbolic links
        self.servers: list[tuple[str, int]] = []
        self.add(things)

    def __iter__(self) -> Iterator[Shareable]:
        return iter([*self.modules, *map(Path, self.paths), *self.servers])

    def add(self, things: Iterable[Shareable]) -> None:
        if isinstance(things, str | os.PathLike):
            raise TypeError(f"share must be a list: write share=[{things!r}]")
        for thing in things:
            match thing:
                case str() if all(part.isidentifier() for part in thing.split(".")):
                    self.modules.append(thing)
                case str():
                    raise ValueError(f"a string in share names a module, got {thing!r}: for a file, pass a Path")
                case os.PathLike():
                    self.paths.append(os.path.realpath(thing))
                case (str(host), int(port)):
                    self.servers.append((host, port))
                case _:
                    raise TypeError(f"share takes module names, Paths and (host, port) tuples, got {thing!r}")
