"""The two streams from a caller to a machine. Both have a streamed body, and each item is an encoded frame.

    OPEN  sends ``Open`` and the files of ``--send``. The answer is ``Ready``. The session ends with the stream.
    RUN   sends ``Run`` and the files of one input. The answer is ``Output``, the results' files, and last ``Exit``.

A ``File`` is followed by its ``Data``. ``Declined`` ends either stream, and means that no command has run.
Names and arguments are bytes, since those of an operating system need not be UTF-8.
"""

from collections.abc import AsyncGenerator
from contextlib import aclosing
from typing import Annotated, Literal, TypeAlias

import msgspec
from msgspec import Meta

from gossamer.mesh.extensions.exec.config import CORES_MAX

# A name with three parts would look like a capability, which gateways and the page can call.
OPEN = "mesh/exec-open"
RUN = "mesh/exec-run"

PART_BYTES = 120 << 10  # of a file or of output; two fit into the window of a stream

StreamName: TypeAlias = Literal["stdout", "stderr"]


class _Frame(msgspec.Struct, frozen=True, array_like=True, tag=True):
    pass


class Open(_Frame, frozen=True):
    session: bytes


class Ready(_Frame, frozen=True):
    cores: Annotated[int, Meta(ge=1, le=CORES_MAX)]


class Run(_Frame, frozen=True):
    """``collect`` has the patterns of the files to return. With None, those are all that the command has written."""

    session: bytes
    command: Annotated[list[bytes], Meta(min_length=1)]
    collect: list[bytes] | None


class File(_Frame, frozen=True):
    """A file or a directory, as ``mode`` tells. ``name`` is relative, with / between its parts."""

    name: bytes
    mode: Annotated[int, Meta(ge=0, lt=1 << 16)]
    size: Annotated[int, Meta(ge=0)]
    modified_ns: Annotated[int, Meta(ge=-(1 << 62), le=1 << 62)] = 0


class Data(_Frame, frozen=True):
    content: bytes


class Output(_Frame, frozen=True):
    stream: StreamName
    content: bytes


class Exit(_Frame, frozen=True):
    """``status`` is as a shell reports it. ``problem`` tells why the files are not complete."""

    status: int
    problem: str = ""


class Declined(_Frame, frozen=True):
    """If it ``is_temporary``, a new session may succeed."""

    reason: str
    is_temporary: bool = False


Frame: TypeAlias = Open | Ready | Run | File | Data | Output | Exit | Declined

_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(Frame).decode


async def encoded(frames: AsyncGenerator[Frame]) -> AsyncGenerator[bytes]:
    async with aclosing(frames):
        async for frame in frames:
            yield _encode(frame)


def decode(item: bytes) -> Frame:
    """Raises ``msgspec.DecodeError``."""
    frame: Frame = _decode(item)
    return frame
