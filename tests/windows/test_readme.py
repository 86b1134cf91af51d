"""The README, as a user of Windows follows it."""

import os
import re
import subprocess
import sys
import sysconfig
from contextlib import ExitStack

import pytest

from gossamer.mesh.control.machine.connection import Client
from gossamer.mesh.control.machine.data_directories import SOCKET
from tests.lan.lan import NEVER_S
from tests.test_docs import ROOT, Reader, readme_without_dask
from tests.windows import console
from tests.windows.test_commands import CTRL_C, through_powershell


class WindowsReader(Reader):
    """Wine has no PowerShell. So this uses cmd, and does what differs itself: comments, and UTF-16 after `>`."""

    def __init__(self, folder, cleanup):
        super().__init__(folder, cleanup)
        self.scripts = folder / ".venv" / "Scripts"
        del self.variables["XDG_STATE_HOME"], self.variables["PYTHONPATH"]
        self.variables["LOCALAPPDATA"] = str(folder)
        self.variables["PATH"] = f"{self.scripts};{os.environ['PATH']}"

    def install(self):
        """The dependencies are those of this Python, so that no package index is needed."""
        subprocess.run([sys.executable, "-m", "venv", "--without-pip", self.scripts.parent], check=True)
        (self.scripts.parent / "Lib/site-packages/dependencies.pth").write_text(sysconfig.get_path("purelib"))
        pip = [self.scripts / "python.exe", "-m", "pip", "--isolated", "install", "--quiet", "--no-compile"]
        # Under Wine, this is Python 3.14.
        subprocess.run(
            [*pip, "--no-index", "--no-build-isolation", "--ignore-requires-python", "."], cwd=ROOT, check=True
        )
        assert (self.scripts / "gossamer.exe").exists()

    def type(self, command, *expected):
        super().type(command, *expected)
        if target := re.search(r"> (\S+)", command):
            file = self.folder / target[1]
            file.write_bytes(through_powershell(file.read_bytes()))
        if "ready: …" in expected:
            # The first request makes a node compile its handlers, which can outlast a command's search for nodes.
            (socket,) = self.folder.glob(f"gossamer/*/*/{SOCKET}")
            Client(socket.parent, timeout=NEVER_S).ask("status", wait=NEVER_S)

    def launch(self, command, stays):
        command = command.partition(" # ")[0]
        if not stays:
            return {"args": command, "shell": True}
        module, *arguments = command.removeprefix("python ").split()
        words = [self.scripts / "python.exe", console.__file__, module.removesuffix(".py"), *arguments]
        return {"args": words, "stdin": subprocess.PIPE}

    def press_ctrl_c(self, process):
        process.stdin.write(CTRL_C.decode())


@pytest.mark.timeout(1800)  # it starts some thirty processes, which takes minutes under Wine on a busy machine
def test_the_readme_runs_as_typed_after_pip_install(tmp_path):
    with ExitStack() as cleanup:
        reader = WindowsReader(tmp_path, cleanup)
        reader.install()
        reader.follow(readme_without_dask()[1:])
    assert "visits.py" in (tmp_path / "visits.html").read_text(encoding="utf-8")
