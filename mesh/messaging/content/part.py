"""One part of a body with several parts: text, a file, an image, data."""

from typing import Any

import msgspec


class Part(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, repr_omit_defaults=True):
    """One piece of content, with the fields of a part in A2A 1.0.

    Set exactly one of ``text``, ``raw`` (bytes), ``url`` and ``data`` (a MessagePack value). A body can be one part, or
    a list such as ``[Part(text="look"), Part(raw=png, media_type="image/png")]`` for a handler of
    ``Message[list[Part]]``. A part is sent as a dict of the fields that are set.
    """

    text: str | None = None
    raw: bytes | None = None
    url: str | None = None
    data: Any = None
    media_type: str = ""  # such as "image/png"; empty means text/plain for text, and unknown otherwise
    filename: str = ""
    metadata: dict[str, Any] = {}

    def __post_init__(self) -> None:
        given = [name for name in ("text", "raw", "url", "data") if getattr(self, name) is not None]
        if len(given) != 1:
            raise ValueError(
                f"a part must have exactly one of text, raw, url and data, got {' and '.join(given) or 'none of them'}"
            )


def is_parts(value: object) -> bool:
    """Whether ``value`` is a ``Part``, or a list of them. Texts may stand between the parts of a list."""
    if isinstance(value, list | tuple):
        return all(isinstance(item, Part | str) for item in value) and any(isinstance(item, Part) for item in value)
    return isinstance(value, Part)
