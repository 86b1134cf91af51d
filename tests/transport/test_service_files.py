"""Any argument survives the file of a service, as an outside reader of that format sees it."""

from __future__ import annotations

import json
import os
import plistlib
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from gossamer.transport.system.services.base import Service
from gossamer.transport.system.services.launchd import Launchd
from gossamer.transport.system.services.systemd import Systemd
from gossamer.transport.system.services.windows import WindowsLogin
from tests.systemd import read_unit

PIECES = [*" \"'\\%$;#&<{}`é雪a-", "%h", "${HOME}", "$HOME", "\\n"]
texts = st.lists(st.sampled_from(PIECES), max_size=5).map("".join)
word_lists = st.lists(texts, max_size=6)


@pytest.fixture(autouse=True, scope="module")
def home_folder(tmp_path_factory):
    """A user in a container may have none."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("HOME", str(tmp_path_factory.mktemp("home")))
        yield


@given(word_lists, texts)
def test_a_unit_keeps_every_word(words: list[str], text: str) -> None:
    service = Service(["/bin/echo", *words], Path(f"/a{text}"), {"NAME": text})
    command, folder, variables = read_unit(Systemd().render(service))
    assert Service(command, Path(folder), variables) == service


@pytest.mark.slow
@pytest.mark.skipif(not shutil.which("systemd-analyze"), reason="needs systemd-analyze")
@settings(max_examples=25)
@given(words=word_lists, text=texts)
@example(words=PIECES, text="".join(PIECES))
@example(words=[""], text="\\")
@example(words=[], text="%h ")
def test_systemd_reads_a_unit_as_it_was_meant(
    tmp_path_factory: pytest.TempPathFactory, words: list[str], text: str
) -> None:
    home = tmp_path_factory.mktemp("home")
    program = home / f"a{text}" / "python"
    program.parent.mkdir()
    program.symlink_to(sys.executable)
    unit = home / "gossamer.service"
    unit.write_text(Systemd().render(Service([str(program), *words], program.parent, {"NAME": text})))
    env = {"PATH": os.environ["PATH"], "HOME": str(home), "XDG_RUNTIME_DIR": str(home), "SYSTEMD_LOG_LEVEL": "debug"}
    done = subprocess.run(["systemd-analyze", "--user", "verify", unit], env=env, capture_output=True, check=True)
    assert f"{unit}:" not in done.stderr.decode()
    dump = dict(re.findall(r"^\t+([\w ]+): (.*)", done.stdout.decode(), re.M))
    assert (dump["WorkingDirectory"], dump["Environment"]) == (str(program.parent), f"NAME={text}")
    # The dump quotes the command for a shell, and comes before the expansion of variables.
    quoted = re.findall(r'"((?:\\.|[^"\\])*)"|(\S+)', dump["Command Line"])
    command = [(bare or re.sub(r"\\(.)", r"\1", inner)).replace("$$", "$") for inner, bare in quoted]
    assert command in ([str(program), *words], ["/usr/bin/env", str(program), *words])


@pytest.mark.posix
@given(word_lists, texts)
def test_a_launch_agent_keeps_every_word(words: list[str], text: str) -> None:
    service = Service(["/bin/echo", *words], Path(f"/a{text}"), {"NAME": text})
    job = plistlib.loads(Launchd().render(service).encode())
    assert Service(job["ProgramArguments"], Path(job["WorkingDirectory"]), job["EnvironmentVariables"]) == service


@pytest.mark.slow
def test_the_script_for_windows_repeats_its_command_until_that_succeeds(tmp_path: Path) -> None:
    program = """if True:
        import json, os, sys
        print(json.dumps([sys.argv[1:], os.environ["NAME"]]))
        if not os.path.exists("failed"):
            os.mkdir("failed")
            sys.exit(1)
    """
    installer = WindowsLogin(tmp_path)
    service = Service([sys.executable, "-c", program, *PIECES], tmp_path, {"NAME": "".join(PIECES)})
    installer.file.write_text(installer.render(service))
    subprocess.run([sys.executable, installer.file], check=True)
    assert [*map(json.loads, Path(installer.log).read_text().splitlines())] == [[PIECES, "".join(PIECES)]] * 2
    assert (tmp_path / "failed").exists()
