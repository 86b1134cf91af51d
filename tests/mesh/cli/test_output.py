"""What reaches standard output: a reader that does not read, one that goes away, and no tricks on a terminal."""

from __future__ import annotations

import errno
import io
import json
import logging
import os
import socket
import sys
import termios
import tty
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from gossamer.mesh.cli.output.printer import EventLines, Output, wrap
from gossamer.mesh.cli.output.thread import BACKLOG_BYTES_MAX, OutputThread


class Reader:
    """Whoever reads standard output by a pipe, a socket (as journald does) or a terminal, and may not."""

    def __init__(self, kind: str, monkeypatch: pytest.MonkeyPatch) -> None:
        if kind == "pipe":
            self.read_end, write_end = os.pipe()
        elif kind == "socket":
            self.read_end, write_end = (each.detach() for each in socket.socketpair())
        else:
            self.read_end, write_end = os.openpty()
            tty.setraw(write_end)
        self._write_end = write_end
        self.file = os.fdopen(write_end, "w")
        monkeypatch.setattr(sys, "stdout", self.file)

    def press_ctrl_s(self) -> None:
        termios.tcflow(self._write_end, termios.TCOOFF)

    def press_ctrl_q(self) -> None:
        termios.tcflow(self._write_end, termios.TCOON)

    def lines(self) -> Iterator[bytes]:
        """As they come, until the end."""
        with os.fdopen(self.read_end, "rb") as file:
            yield from file


@pytest.mark.parametrize("kind", ["pipe", "socket", "terminal"])
def test_a_reader_that_stops_never_stops_the_node(kind: str, monkeypatch: pytest.MonkeyPatch) -> None:
    reader = Reader(kind, monkeypatch)
    lines = EventLines(json=True)
    count = 4 * BACKLOG_BYTES_MAX // 100
    for number in range(count):
        lines.event({"event": "x", "number": number, "padding": "p" * 60}, None)  # returns at once, though nobody reads
    at = dropped = 0
    for line in reader.lines():  # what is missing is counted in its place
        event = json.loads(line)
        if event["event"] == "dropped":
            dropped += event["count"]
            at += event["count"]
        else:
            assert event["number"] == at
            at += 1
        if at == count:
            break
    assert dropped > count // 2
    lines.close()


def test_ctrl_s_in_a_terminal_stops_its_output_only(monkeypatch: pytest.MonkeyPatch) -> None:
    terminal = Reader("terminal", monkeypatch)
    terminal.press_ctrl_s()
    lines = EventLines(json=True)
    lines.event({"number": 1}, None)
    lines.event({"number": 2}, None)
    terminal.press_ctrl_q()
    told = terminal.lines()
    assert [json.loads(next(told)) for _ in range(2)] == [{"number": 1}, {"number": 2}]
    lines.close()


def test_the_end_waits_for_a_reader_for_a_moment_only(monkeypatch: pytest.MonkeyPatch) -> None:
    pipe = Reader("pipe", monkeypatch)
    writer = OutputThread(pipe.file, str)
    writer.put("x" * (BACKLOG_BYTES_MAX - 1) + "\n")  # more than a pipe takes
    writer.close(within_s=0.0)
    assert len(next(pipe.lines())) == BACKLOG_BYTES_MAX  # which shows that it was still writing


def test_a_line_waits_for_a_reader_that_has_stopped_only_once(monkeypatch: pytest.MonkeyPatch) -> None:
    pipe = Reader("pipe", monkeypatch)
    monkeypatch.setattr("gossamer.mesh.cli.output.thread.WAIT_S", 0.0)
    writer = OutputThread(pipe.file, str)
    writer.put_and_wait("x" * (BACKLOG_BYTES_MAX // 2) + "\n")  # more than a pipe takes
    monkeypatch.setattr("gossamer.mesh.cli.output.thread.WAIT_S", 1e6)
    monkeypatch.setattr("gossamer.mesh.cli.output.thread.WAIT_SHARE", 1e15)
    writer.put_and_wait("next\n")
    lines = pipe.lines()
    assert next(lines).startswith(b"x") and next(lines) == b"next\n"
    writer.close()


def test_what_a_full_disk_refuses_is_counted_and_the_next_line_is_whole(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    room = [3, 0, 100, 100]  # bytes that each write takes; 0: none is left

    def write(fd: int, data: bytes) -> int:
        if not (takes := room.pop(0)):
            raise OSError(errno.ENOSPC, "No space left on device")
        return real_write(fd, data[:takes])

    real_write = os.write
    with (tmp_path / "log").open("w") as log:
        monkeypatch.setattr(sys, "stdout", log)
        lines = EventLines(json=False)
        monkeypatch.setattr(os, "write", write)
        lines.say("the first")
        lines.say("the second")
        lines.close()
    assert (tmp_path / "log").read_text() == "the\nthe second\n(1 line not shown)\n"


def test_what_is_logged_meanwhile_waits_for_nobody_and_plays_no_tricks(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    pipe = Reader("pipe", monkeypatch)
    monkeypatch.setattr(sys, "stderr", pipe.file)  # 2>&1: one file, so one order
    lines = EventLines(json=False)
    lines.say("one")
    logging.lastResort.handle(logging.makeLogRecord({"msg": "from \x1b[31m\n\ta peer"}))
    lines.say("three")
    lines.close()
    pipe.file.close()
    assert b"".join(pipe.lines()) == b"one\nfrom \\x1b[31m\n\ta peer\nthree\n"


def test_a_reader_that_is_gone_ends_the_printing_only(monkeypatch: pytest.MonkeyPatch) -> None:
    pipe = Reader("pipe", monkeypatch)
    lines = EventLines(json=False)
    os.close(pipe.read_end)
    for _ in range(3):
        lines.event({}, "hello")
    lines.close()


def test_people_see_no_event_that_has_no_words(monkeypatch: pytest.MonkeyPatch) -> None:
    pipe = Reader("pipe", monkeypatch)
    lines = EventLines(json=False)
    lines.event({"event": "link.up"}, None)
    lines.event({"event": "member"}, "alive: bob")
    lines.close()
    pipe.file.close()
    assert list(pipe.lines()) == [b"alive: bob\n"]


def test_a_line_is_broken_between_words_for_a_terminal_only(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("COLUMNS", "44")
    text = "gossamer: what went wrong in /a/path-that/nobody-breaks — what to do about it"
    assert wrap(text, io.StringIO()) == text
    assert wrap(text, Terminal()).splitlines() == [
        "gossamer: what went wrong in",
        "  /a/path-that/nobody-breaks — what to do",
        "  about it",
    ]


class Terminal(io.StringIO):
    def isatty(self) -> bool:
        return True


@pytest.mark.parametrize("terminal", [True, False])
def test_a_name_is_never_markup_nor_an_escape(terminal: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    screen: Any = Terminal() if terminal else io.StringIO()
    monkeypatch.setattr(sys, "stdout", screen)
    monkeypatch.setenv("TERM", "dumb")
    Output().table([{"name": "[bold red]x[/] \x1b[31m \u202e", "n": 1}, {"name": None, "n": [1]}], ("name", "n"))
    shown = screen.getvalue()
    assert "[bold red]x[/] \\x1b[31m \\u202e" in shown
    assert "\x1b[31m" not in shown
    assert "\u202e" not in shown
