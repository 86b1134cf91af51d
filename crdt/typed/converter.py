"""``Converter``: the conversion and the JSON schema of one type, with a cache."""

from collections.abc import Iterator
from functools import lru_cache
from types import NoneType
from typing import Any, get_args

from gossamer.crdt.typed.conversion import Mismatch, build
from gossamer.crdt.typed.custom import is_registered
from gossamer.crdt.typed.differences import Difference, differences
from gossamer.crdt.typed.fields import TYPES_CACHED, factories_of
from gossamer.crdt.typed.forms import COLLECTIONS, MAPPINGS, forms_of
from gossamer.crdt.typed.hints import is_unresolved
from gossamer.crdt.typed.plain import SCALARS
from gossamer.crdt.typed.schema import SchemaWriter


class Converter:
    """Makes values of the type ``wanted`` from plain values. Parts of the type that cannot be checked count as ``Any``.

    ``union_members`` are the classes that share a union with another class, so that their plain form may be ambiguous.
    """

    def __init__(self, wanted: Any) -> None:
        self.forms = forms_of(wanted)
        self.root = self.forms[0]
        unions = [
            [part for part in form.parts if part.cls is not NoneType]
            for form in self.forms
            if form.kind == "union" and Any not in get_args(form.annotation)
        ]
        members = {form.cls for options in unions if len(options) > 1 for form in options}
        self.union_members = tuple(members - {None, *SCALARS, *COLLECTIONS, *MAPPINGS})
        structures = {form for form in self.forms if form.kind in ("structure", "model")}
        self.has_structures = bool(structures)
        self.has_bytes = any(form.cls in (bytes, bytearray) for form in self.forms)
        self.has_nested_structures = bool(structures - {self.root})
        self.has_factories = any(factories_of(form.cls) for form in structures)
        self.unresolved = [form.annotation for form in self.forms if is_unresolved(form.annotation)]
        self.has_extra_items = any(form.extra for form in structures)
        self.has_unchecked = any(form.kind in ("any", "unknown") for form in self.forms)
        has_registered = any(form.kind == "custom" and is_registered(form.cls) for form in self.forms)
        self.can_lose = bool(structures or self.union_members or has_registered)

    def convert(self, value: Any) -> Any:
        """Convert a plain value. Raises ``Mismatch``, ``RecursionError``, or what an application's validator raises."""
        try:
            return build(self.root, value, {})
        except Mismatch as wrong:
            is_text_wanted = "Expected `str" in wrong.text and "got `object`" in wrong.text
            if _is_blob_ref(value) or (is_text_wanted and _has_blob_ref(value)):
                raise Mismatch(f"{wrong.text} (to pass a `BlobRef` as a string, use `str(ref)`)", wrong.path) from None
            raise

    def changes(self, given: Any, built: Any, path: str = "", *, is_exact: bool) -> Iterator[Difference]:
        """See ``differences``. A bytearray stays plain where it has no annotation."""
        for difference in differences(given, built, self.union_members, path, is_exact=is_exact):
            if not (is_exact and isinstance(difference.given, bytearray) and self.has_unchecked):
                yield difference

    def schema(self, *, for_answers: bool = False, for_results: bool = False) -> dict[str, Any]:
        """The JSON schema, with the type itself at the top. Raises ``TypeError``.

        ``for_answers``: with all that a node needs to check a value without having the type.
        ``for_results``: of what a model writes, which may have other keys than what it reads.
        """
        return SchemaWriter(for_answers, for_results).of(self.root)


def _is_blob_ref(value: Any) -> bool:
    """Whether it is the plain form of a ``BlobRef``."""
    return type(value) is dict and value.keys() == {"name", "size", "copies"} and str(value["name"]).startswith("blob-")


def _has_blob_ref(value: Any) -> bool:
    if isinstance(value, dict):
        return _is_blob_ref(value) or any(map(_has_blob_ref, value.values()))
    return isinstance(value, list | tuple) and any(map(_has_blob_ref, value))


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
