"""Converts typed values, such as dataclasses, to and from the bodies of messages and the records of ``node.store``.

Both have the size and nesting limits of ``transport.codec``.

Every node imports this module, so it imports ``crdt.typed`` only when a value needs that.
"""

from contextlib import suppress
from functools import lru_cache
from typing import Any

import msgspec

from gossamer.crdt.core.sizes import Oversized
from gossamer.mesh.base.own_code import is_own_code
from gossamer.transport.codec import VALUE_BYTES_MAX, check_nesting, decode_extended, encode_value, too_large
from gossamer.transport.errors import ValueRefused


def encode_typed(value: Any, bytes_max: int = VALUE_BYTES_MAX) -> bytes:
    """The bytes of a value that ``encode_value`` does not take as it is. Raises ``ValueRefused``.

    They are canonical if its plain form allows that, so that equal values have equal bytes.
    """
    from gossamer.crdt.typed.conversion import Mismatch
    from gossamer.crdt.typed.packing import pack
    from gossamer.crdt.typed.plain import plain
    from gossamer.crdt.typed.sizes import count_typed

    try:
        count_typed(value, bytes_max)
    except Oversized as error:
        raise too_large(error) from None
    check_nesting(value)
    with suppress(Exception):  # the usual case is fast; what went wrong is found and named below
        return encode_value(plain(value), bytes_max)
    try:
        raw = pack(value)
    except Mismatch as wrong:
        raise ValueRefused(wrong.rule, wrong.path) from None
    if len(raw) > bytes_max:
        raise ValueRefused(f"a value may have at most {bytes_max} bytes, got {len(raw)}")
    decode_extended(raw)  # so that the sender gets the error, and not each receiver
    return raw


def encode_stored(value: Any, bytes_max: int) -> bytes:
    """Like ``encode_typed``, but also refuse objects that would lose data when they are read back.

    A stored value may be the only copy.
    """
    from gossamer.crdt.typed.conversion import Mismatch
    from gossamer.crdt.typed.round_trip import check_objects

    raw = encode_typed(value, bytes_max)
    try:
        check_objects(value)
    except Mismatch as wrong:
        raise ValueRefused(wrong.rule, wrong.path) from None
    return raw


def as_type(value: Any, wanted: Any) -> Any:
    """The plain ``value`` as the type ``wanted``. Raises ``ValueRefused``, whose ``rule`` names the field, and
    ``TypeError`` for a type that nothing can be checked against."""
    try:
        if _has_extra_items(wanted):
            raise TypeError(f"the extra items of {wanted!r} cannot be checked")  # unless the converter can
        # Programs rely on all that msgspec accepts. It ignores the constraints of pydantic outside of a model.
        return msgspec.convert(value, wanted)
    except msgspec.ValidationError as wrong:
        refusal: Exception = ValueRefused(str(wrong))
    except (TypeError, NameError) as wrong:  # the converter does without the bound of a type parameter
        refusal = wrong

    from gossamer.crdt.typed.conversion import Mismatch
    from gossamer.crdt.typed.converter import converter_of

    converter = converter_of(wanted)
    if any(form.kind == "unknown" for form in converter.root.below()):  # the converter would let anything pass there
        raise refusal
    try:
        return converter.convert(value)
    except Mismatch as wrong:
        raise ValueRefused(str(wrong)) from None


@lru_cache(1024)
def _has_extra_items(wanted: Any) -> bool:
    """Whether it has a ``TypedDict`` with ``extra_items``, which msgspec would drop."""
    if isinstance(wanted, type) and (wanted.__module__ == "builtins" or is_own_code(wanted.__module__)):
        return False  # a node's own requests do not load the converter
    from gossamer.crdt.typed.converter import converter_of

    return converter_of(wanted).has_extra_items


def check_type(wanted: Any) -> None:
    """Raise ``TypeError`` unless values can be checked against ``wanted``."""
    try:
        msgspec.json.schema(wanted)
    except TypeError, NameError:
        from gossamer.crdt.typed.converter import schema_of

        schema_of(wanted)
