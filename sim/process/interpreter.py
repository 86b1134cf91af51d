"""The command line of ``python``, for a child process. Options that change the interpreter itself have no effect."""

import os
import runpy
import sys
import textwrap
from collections.abc import Sequence
from pathlib import Path
from typing import Literal, NamedTuple

from gossamer.sim.base.errors import NotSimulated
from gossamer.sim.process.entry_point import run_script

_SWITCHES = "bBdEIOPqRsSuv"  # the options without a value
_WITH_VALUE = "cmWX"


class Command(NamedTuple):
    """What a child runs. ``target`` is the code, the module or the script."""

    kind: Literal["code", "module", "script", "input"]
    target: str
    arguments: Sequence[str]
    switches: str
    line: Sequence[str]  # all that follows ``python``

    @property
    def title(self) -> str:
        """A name for traces and reports. It holds no argument, since those may differ between runs."""
        titles = {"code": "python -c", "module": f"python -m {self.target}", "input": "python -"}
        return titles.get(self.kind, os.path.basename(self.target))  # noqa: PTH119

    def run(self) -> None:
        """Run it as the calling process's ``__main__``."""
        if not {"E", "I"} & {*self.switches}:
            sys.path[:0] = filter(None, os.environ.get("PYTHONPATH", "").split(os.pathsep))
        if self.kind == "script":
            sys.argv = [self.target, *self.arguments]
            if not Path(self.target).is_file():
                print(f"{sys.executable}: can't open file {self.target!r}: No such file or directory", file=sys.stderr)
                sys.exit(2)
            run_script(Path(self.target).absolute())
            return
        if not {"I", "P"} & {*self.switches}:
            sys.path.insert(0, str(Path.cwd()))
        sys.argv = [{"code": "-c", "module": "-m", "input": self.target}[self.kind], *self.arguments]
        if self.kind == "module":
            vars(runpy)["_run_module_as_main"](self.target)
        elif self.kind == "code":
            # The line that starts a child of ``multiprocessing`` is not the app's, so no fault should target it.
            name = "<frozen multiprocessing>" if "--multiprocessing-fork" in self.arguments else "<string>"
            code = textwrap.dedent(self.target)
            exec(compile(code, name, "exec", dont_inherit=True), vars(sys.modules["__main__"]))
        else:
            exec(compile(sys.stdin.read(), "<stdin>", "exec", dont_inherit=True), vars(sys.modules["__main__"]))


def parse_command(arguments: Sequence[str]) -> Command:
    """Parse what follows ``python``. Raises ``NotSimulated`` for an option such as ``-i``."""
    rest = [*arguments]
    switches = ""
    while rest and rest[0].startswith("-") and rest[0] != "-":
        given = rest.pop(0)
        if given == "--":
            break
        letters = given[1:].lstrip(_SWITCHES)
        switches += given[1 : len(given) - len(letters)]
        if not letters:
            continue
        if letters[0] not in _WITH_VALUE or not (letters[1:] or rest):
            raise NotSimulated(f"python {given} is not simulated: start a child with a script, -m MODULE or -c CODE")
        value = letters[1:] or rest.pop(0)
        if letters[0] in "cm":
            return Command("code" if letters[0] == "c" else "module", value, rest, switches, arguments)
    target = rest.pop(0) if rest else ""
    return Command("input" if target in ("", "-") else "script", target, rest, switches, arguments)
