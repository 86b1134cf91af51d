"""Shows a cluster's output and warnings to its user. In a notebook, they appear under the cell that runs.

Jupyter's kernel finds the cell of an output in a context variable, or else by the thread. For the threads of a cluster,
both lead to the cell that has created it.
"""

import sys
from contextvars import copy_context

from gossamer.mesh.base.escaping import escape, escape_lines
from gossamer.mesh.base.loggers import escaping_logger

log = escaping_logger("gossamer.dask")


class Console:
    """Create it in the user's thread. Any thread may then use it."""

    def __init__(self) -> None:
        self._cell = copy_context()
        ipython = sys.modules.get("IPython")
        self._shell = ipython.get_ipython() if ipython else None
        if self._shell is not None:
            self._shell.events.register("pre_run_cell", self._on_cell)

    def close(self) -> None:
        if self._shell is not None:
            self._shell.events.unregister("pre_run_cell", self._on_cell)

    def _on_cell(self, info: object = None) -> None:
        self._cell = copy_context()

    def warn(self, text: str) -> None:
        # Each call gets a copy, since only one thread at a time can enter a context.
        self._cell.copy().run(log.warning, "%s", text)

    def show_output(self, machine: str, text: str) -> None:
        lines = [f"[{escape(machine)}] {escape_lines(line)}\n" for line in text.splitlines()]
        self._cell.copy().run(print, "".join(lines), end="", file=sys.stderr, flush=True)
