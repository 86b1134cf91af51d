"""Parses a file of bearer tokens, and reloads it when it changes."""

import hashlib
import time
import unicodedata
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path

from gossamer.crdt.core.decoding import decode_text
from gossamer.mesh.base.loggers import escaping_logger

TOKEN_CHARS_LEAST = 16  # a shorter one can be guessed
FILE_BYTES_MAX = 1 << 20
WRITE_S = 3.0  # how long after a change a file may be incomplete because its writer is not done (a guess)

log = escaping_logger("gossamer.gateway")

Holders = dict[str, tuple[str, str]]  # the name and the namespace of each token


@dataclass(slots=True)
class Content:
    """A parsed token file. ``open_line`` is the token of a last line without a newline, which may be truncated."""

    holders: Holders = field(default_factory=dict)
    open_line: Holders = field(default_factory=dict)
    problems: list[str] = field(default_factory=list)
    is_whole: bool = False
    former_names: dict[str, str] = field(default_factory=dict)  # of tokens without a name: that in format 2


def parse(raw: bytes) -> Content:
    """Read lines of the form ``TOKEN [NAME [NAMESPACE]]``. A problem never shows a token."""
    if len(raw) > FILE_BYTES_MAX:
        return Content(problems=[f"the token file has more than {FILE_BYTES_MAX} bytes: is it the right file?"])
    # ``_problem`` refuses each invalid line, so that the other lines still count. A comment may have any encoding.
    text = decode_text(raw, errors="replace")
    lines = text.splitlines()
    content = Content()
    has_end = text.endswith(("\n", "\r"))
    first: dict[str, tuple[int, tuple[str, str]]] = {}  # the first line of each token, and its holder there
    unclear = set()
    for number, line in enumerate(lines, 1):
        # Byte-order marks stay inside where files were joined, and copied text has invisible characters.
        visible = "".join(each for each in line.partition("#")[0] if unicodedata.category(each) != "Cf")
        if not (words := visible.strip("\x1a").split()):
            continue
        if problem := _problem(words):
            content.problems.append(f"line {number}: {problem}")
            continue
        token = words[0]
        name = words[1] if len(words) > 1 else name_of(token)
        namespace = words[2] if len(words) > 2 else "default"
        if len(words) == 1:
            content.former_names[name] = f"caller-{number}"
        earlier, holder = first.setdefault(token, (number, (name, namespace)))
        if holder != (name, namespace):
            content.problems.append(
                f"line {number}: line {earlier} has this token for another caller: give each its own"
            )
            unclear.add(token)
        (content.holders if has_end or number < len(lines) else content.open_line)[token] = name, namespace
    for token in unclear:
        content.holders.pop(token, None)
        content.open_line.pop(token, None)
    # A token that was given such a name has taken over its tasks.
    taken = {name for _, (name, _) in first.values()}
    content.former_names = {name: former for name, former in content.former_names.items() if former not in taken}
    content.is_whole = has_end and not content.problems
    return content


def _problem(words: list[str]) -> str:
    if any("\ufffd" in each or "\0" in each for each in words):
        return "unsupported encoding: save the file as UTF-8"
    if len(words) > 3:
        return "write TOKEN NAME NAMESPACE; the name and the namespace are optional"
    if len(words[0]) < TOKEN_CHARS_LEAST:
        return f"the token must come first, with at least {TOKEN_CHARS_LEAST} characters: `gossamer secret` prints one"
    return ""


def name_of(token: str) -> str:
    """Return the name of the caller whose token has none. It is the same on any line, and at any gateway."""
    return "token-" + hashlib.blake2b(token.encode(), digest_size=8, person=b"gossamer-caller").hexdigest()


class TokenFile:
    """The tokens that a file has now. Raises ``ValueError`` for an invalid file, and ``OSError`` for an unreadable one.

    A complete file takes effect at once. One that is missing, empty, invalid or without a last line end may be half
    written, so the former tokens stay for ``WRITE_S``. Then only its valid lines count: a mistake never keeps a revoked
    token.
    """

    def __init__(self, path: Path) -> None:
        self._path = path.absolute()
        self._raw = _read(path)
        self._content = parse(self._raw)
        if self._content.problems:
            raise ValueError(f"{path}, {self._content.problems[0]}")
        self._holders = self._content.holders | self._content.open_line
        self.former_names = self._content.former_names
        self._is_followed = path.is_file()  # a pipe can be read only once
        self._version: tuple[int, ...] = ()
        self._seen_at = 0.0
        self._is_settled = False

    def current(self) -> Holders:
        """Return the tokens. It is the same object as long as they do not change."""
        if not self._is_followed:
            return self._holders
        version, changed_at = self._stat()
        if version != self._version:
            self._version = version
            self._seen_at = time.monotonic()
            self._is_settled = False
        if not self._is_settled:  # until then it is read each time: two quick writes can have the same time stamp
            self._is_settled = max(time.time() - changed_at, time.monotonic() - self._seen_at) >= WRITE_S
            self._load()
        return self._holders

    def _stat(self) -> tuple[tuple[int, ...], float]:
        """Return the version of the file, and when it was changed or removed."""
        for each in (self._path, self._path.parent):
            with suppress(OSError):
                found = each.stat()
                return (found.st_ino, found.st_size, found.st_mtime_ns, found.st_ctime_ns), found.st_mtime
        return (0,), 0.0

    def _load(self) -> None:
        try:
            raw = _read(self._path)
        except OSError as failed:
            self._raw = b""
            self._content = Content(problems=[f"the token file cannot be read: {failed.strerror}"])
        else:
            if raw != self._raw or not raw:
                self._content = parse(raw)
                self._raw = raw
        content = self._content
        if content.is_whole or self._is_settled:
            holders = content.holders | content.open_line
        else:
            holders = self._holders | content.holders
        if self._is_settled and (content.problems or not holders):
            problem = next(iter(content.problems), "the file has no token")
            log.warning("%s, %s; %d tokens are valid now", self._path, problem, len(holders))
        if holders != self._holders:
            self._holders = holders
            log.info("%s has changed: %d tokens are valid now", self._path, len(holders))


def _read(path: Path) -> bytes:
    with path.open("rb") as file:
        return file.read(FILE_BYTES_MAX + 1)
