"""Recognises credentials in the files of a push.

A file that is a credential is skipped. One that only contains a credential needs the user's decision, since
workers may need it.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from functools import partial
from typing import BinaryIO, Literal, TypeAlias

Finding: TypeAlias = Literal["is secret", "contains secret"]

RULES_VERSION = 2  # raise it when the search finds more, so that cached results expire
SEARCHED_BYTES_MAX = 16 << 10  # of a larger file, this much of each end is searched
BACKUP_TRAILER = re.compile(rb"\ngossamer backup sha256 [0-9a-f]{64}\n\Z")  # a backup has the keys of its nodes
KEY = re.compile(
    rb"""^(gossamer-(invite|admin)-[a-z2-7]{40} | \#\ gossamer\ node\ key:)
    | -----BEGIN\ [A-Z ]*PRIVATE\ KEY-----(\s|\\n)+[A-Za-z0-9+/]{4}""",
    re.MULTILINE | re.VERBOSE,
)
TOKEN = re.compile(rb"([a-z2-7]{5}-){5}[a-z2-7]")  # as `gossamer secret` prints it
TOKEN_LINE_WORDS_MAX = 3  # TOKEN NAME NAMESPACE
# The search begins at the first hyphen of a credential, since it finds a fixed byte much faster than a class.
CREDENTIAL = re.compile(
    rb"""-( (?<=(?<![\w-])[a-z2-7]{5}-) ([a-z2-7]{5}-){4}[a-z2-7] (?![\w-])
    | (?<=gossamer-) (invite|admin)-[a-z2-7]{40}
    | (?<=AGE-) SECRET-KEY-1[A-Z0-9]{58} )""",
    re.VERBOSE,
)


def find_credentials(file: BinaryIO, size: int) -> Finding | None:
    """Classify a file by its contents. Raises ``OSError``."""
    ends = file.read(SEARCHED_BYTES_MAX)
    if size > 2 * SEARCHED_BYTES_MAX:
        file.seek(size - SEARCHED_BYTES_MAX)
        ends += b"\n"
    ends += file.read(SEARCHED_BYTES_MAX)
    if BACKUP_TRAILER.search(ends):
        return "is secret"
    text = _as_ascii(ends)
    may_have_key = b"gossamer" in text or b"PRIVATE KEY" in text  # spares most files the slow search
    if may_have_key and KEY.search(text):
        return "is secret" if size <= SEARCHED_BYTES_MAX else "contains secret"
    if not CREDENTIAL.search(text):
        return None
    file.seek(0)
    lines = iter(partial(file.readline, SEARCHED_BYTES_MAX), b"")
    return "is secret" if _is_token_file(lines) else "contains secret"


def _is_token_file(lines: Iterable[bytes]) -> bool:
    has_token = False
    for line in lines:
        words = _as_ascii(line).partition(b"#")[0].split()
        if not words:
            continue
        if len(words) > TOKEN_LINE_WORDS_MAX or not TOKEN.fullmatch(words[0]):
            return False
        has_token = True
    return has_token


def _as_ascii(data: bytes) -> bytes:
    """Without byte order marks and zeros, the UTF-16 that PowerShell writes reads as ASCII."""
    return data.translate(None, b"\0\xef\xbb\xbf\xfe\xff")
