"""Continues as another program, so that the shell sees one command with one exit code."""

import os
import signal
import subprocess
import sys
from typing import NoReturn


def replace_process(command: list[str], environ: dict[str, str]) -> NoReturn:
    """Run ``command``, whose first item is a path, in place of this process."""
    if os.name == "posix":
        os.execve(command[0], command, environ)
    # On Windows, ``execve`` would return to the shell at once, and lose the exit code.
    signal.signal(signal.SIGINT, lambda *_: None)  # the child gets Ctrl-C too, and decides
    sys.exit(subprocess.call(command, env=environ))
