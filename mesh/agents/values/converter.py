"""``Converter``: the conversion and the JSON schema of one type, with a cache."""

from __future__ import annotations

from functools import lru_cache
from types import NoneType
from typing import Any, get_args

from mesh.agents.values.conversion import build
from mesh.agents.values.fields import TYPES_CACHED
from mesh.agents.values.forms import COLLECTIONS, MAPPINGS, forms_of
from mesh.agents.values.plain import SCALARS
from mesh.agents.values.schema import SchemaWriter


class Converter:
    """Makes values of the type ``wanted`` from plain values. Parts of the type that cannot be checked count as ``Any``.

    ``union_members`` are the classes that share a union with another class, so that their plain form may be ambiguous.
    """

    def __init__(self, wanted: Any) -> None:
        self.forms = forms_of(wanted)
        self.root = self.forms[0]
        unions = [
            [part for part in each.parts if part.cls is not NoneType]
            for each in self.forms
            if each.kind == "union" and Any not in get_args(each.annotation)
        ]
        members = {each.cls for options in unions if len(options) > 1 for each in options}
        self.union_members = tuple(members - {None, *SCALARS, *COLLECTIONS, *MAPPINGS})
        structures = {each for each in self.forms if each.kind in ("structure", "model")}
        self.has_nested_structures = bool(structures - {self.root})
        self.can_lose = bool(structures or self.union_members)

    def convert(self, value: Any) -> Any:
        """Raises ``Mismatch``, ``RecursionError``, and whatever else a validator of the application raises."""
        return build(self.root, value, {})

    def schema(self, *, for_answers: bool = False) -> dict[str, Any]:
        """The JSON schema, with the type itself at the top. Raises ``TypeError``.

        ``for_answers``: with all that a node needs to check a value without having the type.
        """
        return SchemaWriter(for_answers).of(self.root)


def converter_of(wanted: Any) -> Converter:
    """The converter for a type, from a cache if possible."""
    try:
        hash(wanted)
    except TypeError:
        return Converter(wanted)
    return _cached_converter(wanted)


_cached_converter = lru_cache(TYPES_CACHED)(Converter)


def forget_converters() -> None:
    """Empty the cache, since a class has got another stored form."""
    _cached_converter.cache_clear()


def schema_of(wanted: Any) -> dict[str, Any]:
    """The JSON schema of a type. Raises ``TypeError``."""
    return converter_of(wanted).schema()
