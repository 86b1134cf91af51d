"""Files of tokens, as people save and change them."""

# ruff: noqa: ASYNC240 - the files are tiny, and nothing else runs

from __future__ import annotations

import os
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from gossamer.mesh.extensions.http import token_file
from gossamer.mesh.extensions.http.callers import Caller, Tokens
from gossamer.mesh.extensions.http.refusal_log import LINES_MAX, PERIOD_S, RefusalLog
from gossamer.mesh.extensions.http.token_file import WRITE_S

ONE, TWO, NEW = "1" * 20, "2" * 20, "3" * 20
TEXT = f"# für alle\n{ONE} ada team-a\n{TWO} bob\n"
ADA, BOB = Caller("ada", "team-a"), Caller("bob")


async def callers(tokens: Tokens) -> list[Caller | None]:
    return [await tokens.identify({"authorization": f"Bearer {each}"}, {}) for each in (ONE, TWO, NEW)]


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> Any:
    """Time stands still until a test sets ``now``, and every file seems just written."""
    made = SimpleNamespace(now=0.0, time=lambda: 0.0, monotonic=lambda: made.now)
    monkeypatch.setattr(token_file, "time", made)
    return made


@pytest.fixture
def path(tmp_path: Path) -> Path:
    (tmp_path / "tokens").write_bytes(TEXT.encode())
    return tmp_path / "tokens"


@pytest.mark.parametrize(
    "raw",
    [
        *(TEXT.encode(each) for each in ("utf-8-sig", "utf-16", "utf-16-le", "utf-32", "cp1252")),
        f"\ufeff{TEXT}".encode("utf-16-be"),
        *(TEXT.replace("\n", each).encode() for each in ("\r\n", "\r", " # note\n\n  ", "\n\ufeff", "\u200b\n")),
        *(TEXT.replace(" ", each).encode() for each in ("\t", "   ", "\xa0")),
        TEXT.strip().encode(),
    ],
    ids=range(15),
)
async def test_a_file_is_read_however_it_was_saved(raw: bytes, path: Path) -> None:
    path.write_bytes(raw)
    assert await callers(Tokens.read(path)) == [ADA, BOB, None]


@pytest.mark.parametrize("line", [f"ada {NEW}".encode(), f"{NEW} jürgen".encode("cp1252"), NEW.encode("utf-16-le")])
def test_a_mistake_is_named_by_its_line_and_shows_no_token(line: bytes, path: Path) -> None:
    path.write_bytes(TEXT.encode() + line)
    with pytest.raises(ValueError, match="line 4") as raised:
        Tokens.read(path)
    assert NEW not in str(raised.value)


@pytest.mark.parametrize("holder", ["", "bob team-a", "eve"])
async def test_a_token_of_two_callers_counts_for_neither(holder: str, path: Path, clock: Any) -> None:
    path.write_text(f"{TEXT}{TWO} bob\n")
    tokens = Tokens.read(path)
    path.write_text(f"{TEXT}{TWO} {holder}\n")
    with pytest.raises(ValueError, match="line 4: line 3 "):
        Tokens.read(path)
    assert await callers(tokens) == [ADA, BOB, None]
    clock.now = WRITE_S
    assert await callers(tokens) == [ADA, None, None]


async def test_a_caller_without_a_name_does_not_depend_on_its_line(path: Path) -> None:
    path.write_text(f"{ONE}\n{TWO}\n")
    one, two, _ = await callers(Tokens.read(path))
    path.write_text(f"{TWO}\n{NEW}\n")
    _, same, new = await callers(Tokens.read(path))
    assert same == two and len({one, two, new}) == 3


@pytest.mark.parametrize("how", ["in place", "rename", "link"])
async def test_a_change_counts_with_the_next_request(how: str, path: Path, clock: Any) -> None:
    link, other = path.with_name("link"), path.with_name("other")
    link.symlink_to(path)
    tokens = Tokens.read(link)
    clock.now = WRITE_S
    assert await callers(tokens) == [ADA, BOB, None]
    (path if how == "in place" else other).write_text(f"{TWO} bob\n{NEW} eve\n")
    if how == "rename":
        other.replace(path)
    if how == "link":
        path.with_name("next").symlink_to(other)
        path.with_name("next").replace(link)
    assert await callers(tokens) == [None, BOB, Caller("eve")]


async def test_a_half_written_file_changes_no_caller(path: Path, clock: Any) -> None:
    tokens, raw = Tokens.read(path), TEXT.encode()
    path.unlink()
    assert await callers(tokens) == [ADA, BOB, None]
    for length in range(len(raw)):
        if not raw[:length].endswith(b"\n"):  # else it is a whole file with fewer tokens
            path.write_bytes(raw[:length])
            assert await callers(tokens) == [ADA, BOB, None], raw[:length]


@pytest.mark.parametrize(
    ("text", "left", "logged"),
    [
        (None, None, "cannot be read"),
        ("", None, "no token"),
        (f"oops\n{TWO} bob\n", BOB, "line 1"),
        (f"{TWO} bob", BOB, ""),
    ],
)
async def test_no_mistake_keeps_a_revoked_token(
    text: str | None, left: Caller | None, logged: str, path: Path, clock: Any, caplog: Any
) -> None:
    tokens = Tokens.read(path)
    path.unlink()
    if text is not None:
        path.write_text(text)
    await callers(tokens)
    clock.now = WRITE_S
    assert await callers(tokens) == [None, left, None] and logged in caplog.text
    path.write_bytes(TEXT.encode())
    assert await callers(tokens) == [ADA, BOB, None]


async def test_tokens_from_a_pipe_stay(clock: Any) -> None:
    reading, writing = os.pipe()
    os.write(writing, TEXT.encode())
    os.close(writing)
    tokens = Tokens.read(Path(f"/dev/fd/{reading}"))
    os.close(reading)
    await callers(tokens)
    clock.now = WRITE_S
    assert await callers(tokens) == [ADA, BOB, None]


def test_refusals_are_logged_at_a_bounded_rate(clock: Any, caplog: Any) -> None:
    refusals = RefusalLog(clock.monotonic)
    for number in range(100):
        refusals.add(f"cause\n{number // 2}")
    assert len(caplog.messages) == LINES_MAX and "\n" not in caplog.messages[0]
    clock.now = PERIOD_S
    refusals.add("later")
    assert f"later ({101 - 2 * LINES_MAX} more were not logged)" in caplog.messages[-1]
