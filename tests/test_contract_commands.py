"""The commands and their JSON, typed as an outsider would type them: what stands here never changes its shape."""

from __future__ import annotations

import json
import signal
import subprocess
import sys
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

from gossamer.mesh.cli.__main__ import run

# -- commands ----------------------------------------------------------------------------------------------------------


class Up:
    """``gossamer up`` as a real process, and the events it prints."""

    def __init__(self, *arguments: str) -> None:
        command = [sys.executable, "-m", "gossamer", "up", "--json", "--no-discovery", *arguments]
        self.process = subprocess.Popen(command, stdout=subprocess.PIPE, text=True)

    def __enter__(self) -> Up:
        return self

    def __exit__(self, *_: object) -> None:
        with self.process:
            self.process.kill()

    def until(self, **fields: object) -> dict[str, Any]:
        """The next event with these fields."""
        assert self.process.stdout is not None
        for line in self.process.stdout:
            event: dict[str, Any] = json.loads(line)
            if fields.items() <= event.items():
                return event
        raise AssertionError(f"it ended without {fields}")


Command = Callable[..., Any]


@pytest.fixture
def gossamer(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]) -> Command:
    """A command of a user with an empty state folder: what it prints, as JSON where it is. An error is one line."""
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))

    def command(*arguments: str, code: int = 0) -> Any:
        capfd.readouterr()
        returned = run([*arguments])
        printed = capfd.readouterr()
        assert (returned, len(printed.err.splitlines())) == (code, int(code > 0)), printed
        return json.loads(printed.out) if "--json" in arguments else (printed.out or printed.err).strip()

    return command


@pytest.mark.slow
def test_commands(tmp_path: Path, gossamer: Command) -> None:
    assert "gossamer up" in gossamer("members", code=3)
    assert "--help" in gossamer("get", code=2)
    secret = tmp_path / "secret"
    secret.write_text(gossamer("secret"))
    lab = ("--mesh", "lab", "--secret-file", str(secret), "--listen", "127.0.0.1:0")
    with ExitStack() as running:
        ann = running.enter_context(Up("ann", *lab))
        ready = ann.until(event="ready")
        assert set(ready) == {"event", "id", "name", "mesh", "addresses", "data"}
        assert ready["data"] == str(tmp_path / "gossamer" / "lab" / "ann") and gossamer("id") == ready["id"]
        ben = running.enter_context(Up("ben", *lab, "--join", ready["addresses"][0], "--chaos"))
        at_ben = ("--data", ben.until(event="ready")["data"])
        assert {"id", "name", "state", "cause"} < set(ann.until(event="member", name="ben", state="alive"))
        assert "ann" in (told := gossamer("status", code=3)) and "ben" in told  # two run here: it lists them
        at_ann = ("--data", ready["data"])
        members = gossamer("members", "--json", *at_ann)
        assert [each["name"] for each in members] == ["ann", "ben"]
        assert set(members[0]) == {"id", "name", "state", "addresses", "incarnation", "rtt_ms"}

        assert gossamer("put", "title", "hi there", *at_ann) == ""
        assert gossamer("put", "blob", '{"$bytes": "AAE="}', "--space", "other", *at_ann) == ""
        assert [gossamer("incr", "hits", "5", *at_ann), gossamer("decr", "hits", *at_ann)] == ["5", "4"]
        gossamer("add", "tags", "[1, null]", *at_ann)
        gossamer("add", "tags", "x", *at_ann)
        gossamer("remove", "tags", "x", "--confirm", "all", *at_ann)
        assert gossamer("get", "title", *at_ben) == gossamer("get", "title", "--json", *at_ben) == "hi there"
        dump = gossamer("dump", "--json", *at_ben)
        assert set(dump) == {"space", "clock", "digest", "value"} and dump["digest"] == gossamer("digest", *at_ann)
        assert dump["value"] == {"hits": 4, "tags": [[1, None]], "title": "hi there"}
        assert gossamer("get", "blob", "--space", "other", "--json", *at_ann) == {"$bytes": "AAE="}
        gossamer("delete", "title", *at_ann)
        gossamer("get", "title", *at_ann, code=1)

        gossamer("send", "ben", '{"n": 1}', *at_ann)
        assert ben.until(event="message")["body"] == {"n": 1}
        assert "handler" in gossamer("request", "ben", "sum", "[1, 2]", *at_ann, code=1)
        gossamer("publish", "orders.eu.new", "1", *at_ann)
        assert gossamer("dead-letters", "list", "--json", *at_ann) == []

        ben.process.send_signal(signal.SIGKILL)
        ann.until(event="member", name="ben", state="down")
        eve = running.enter_context(Up("eve", "--mesh", "lab", "--open", "--join", ready["addresses"][0]))
        assert eve.until(event="refused")["address"] == ready["addresses"][0]
        eve.process.send_signal(signal.SIGTERM)
        gossamer("leave", *at_ann)
        assert (eve.process.wait(60), ann.process.wait(60)) == (0, 0)
