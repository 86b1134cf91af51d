"""The classes outside of outlines whose values SQLite can still compare, by the text of a standard base class.

A registered type may be stored in any format. So the audit leaves each record to Python whose cell is not that text.
"""

from collections.abc import Callable
from datetime import date
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network
from pathlib import PurePosixPath
from typing import Any, NamedTuple
from uuid import UUID

COMPARISONS = ("__eq__", "__ne__", "__lt__", "__le__", "__gt__", "__ge__")


class TextBase(NamedTuple):
    """Values of ``cls`` are equal if their texts are. If it ``is_ordered``, they also sort like those."""

    cls: type
    text: Callable[[Any], str]
    is_ordered: bool

    def covers(self, cls: type) -> bool:
        """Whether values of ``cls`` compare like those of this base."""
        return issubclass(cls, self.cls) and all(getattr(cls, it) is getattr(self.cls, it) for it in COMPARISONS)

    def text_of(self, value: Any) -> str | None:
        """None stays None. Raises ``KeyError`` for a value of another class."""
        if value is not None and not self.covers(type(value)):
            raise KeyError(type(value))
        return None if value is None else self.text(value)


_BASES = (
    TextBase(str, str.__str__, is_ordered=True),
    TextBase(date, date.isoformat, is_ordered=True),
    TextBase(UUID, UUID.__str__, is_ordered=True),
    *(
        TextBase(cls, cls.__str__, is_ordered=False)
        for cls in (PurePosixPath, IPv4Address, IPv6Address, IPv4Network, IPv6Network)
    ),
)


def text_base(cls: object) -> TextBase | None:
    return next((base for base in _BASES if isinstance(cls, type) and base.covers(cls)), None)
