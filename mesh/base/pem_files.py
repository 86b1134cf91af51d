"""Converts certificates and keys from UTF-16, which OpenSSL cannot read.

PowerShell 5 writes that encoding for `openssl … > FILE`.
"""

from __future__ import annotations

import codecs
from collections.abc import Iterator
from contextlib import contextmanager
from os import PathLike, fspath
from pathlib import Path

from gossamer.transport.system.memory_file import as_file

FILE_BYTES_MAX = 1 << 20


def plain_pem(raw: bytes) -> bytes:
    """The content of a file, in the encoding that OpenSSL reads."""
    if raw.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):
        return raw.decode("utf-16", "replace").encode()
    return raw


@contextmanager
def for_openssl(path: str | PathLike[str]) -> Iterator[str]:
    """``path``, or that of a converted copy. Raises ``OSError``."""
    raw = b""
    if Path(path).is_file():  # a pipe can be read only once
        with Path(path).open("rb") as file:
            raw = file.read(FILE_BYTES_MAX)
    plain = plain_pem(raw)
    if plain == raw:
        yield fspath(path)
    else:
        with as_file(plain) as copy:
            yield copy
