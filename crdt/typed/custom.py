"""Custom types, stored through an encode and a decode function: registered types, numpy's, and datetime subclasses."""

import cmath
import sys
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from datetime import date, datetime, timedelta
from functools import partial
from types import UnionType
from typing import Annotated, Any, TypedDict, Union, get_args, get_origin

from msgspec import Meta

from gossamer.crdt.typed.times import as_base, from_numpy, rebuilt_as, time_base

ARRAY_KINDS = "biufcmMSU"  # kinds of dtypes whose bytes are the whole value: no pointers, and no named fields


@dataclass(frozen=True, slots=True)
class CustomType:
    """A codec: ``encode`` returns the type ``stored``, and ``decode`` takes it. ``schema`` overrides its schema.

    ``keeps_others``: a value of another type is read as it is, since stored data may have anything in such a field.
    """

    stored: Any
    encode: Callable[[Any], Any]
    decode: Callable[[Any], Any]
    schema: dict[str, Any] | None = None
    keeps_others: bool = False


REGISTERED: dict[type, CustomType] = {}


def is_registered(cls: type) -> bool:
    """Whether ``cls`` or one of its base classes was given to ``register_type``."""
    return bool(REGISTERED) and not REGISTERED.keys().isdisjoint(cls.__mro__)


def custom_type(cls: type, arguments: tuple[Any, ...] = ()) -> CustomType | None:
    """How ``cls`` is stored, if it or a base class is such a type. ``arguments``: those of a generic annotation."""
    for base in cls.__mro__:
        if base in REGISTERED:
            return REGISTERED[base]
    if (standard := time_base(cls)) is not None:
        return CustomType(standard, partial(as_base, standard), partial(rebuilt_as, cls, standard), keeps_others=True)
    numpy = sys.modules.get("numpy")  # a program that has one of its classes has imported it
    if numpy is None:
        return None
    if cls is numpy.ndarray:
        dtype_arguments = get_args(arguments[-1]) if arguments else ()
        items = _item_types(dtype_arguments[0] if dtype_arguments else Any)
        return CustomType(NumpyArray | list[Any], _encode_array, partial(_decode_array, items))
    if issubclass(cls, numpy.datetime64):
        return CustomType(datetime | date, partial(from_numpy, datetime), cls, keeps_others=True)
    if issubclass(cls, numpy.timedelta64):  # before the integers, since numpy counts it as one
        return CustomType(timedelta, partial(from_numpy, timedelta), cls, keeps_others=True)
    scalars = {numpy.bool_: bool, numpy.integer: int, numpy.floating: float, numpy.str_: str, numpy.bytes_: bytes}
    stored = next((plain for base, plain in scalars.items() if issubclass(cls, base)), None)
    if stored is None or cls is numpy.longdouble:
        return None
    decode = cls if _is_concrete(cls) else numpy.dtype(stored).type
    return CustomType(stored, cls.item, partial(_decode_float, decode) if stored is float else decode)  # type: ignore[attr-defined]


def _item_types(annotation: Any) -> tuple[type, ...]:
    """The scalar types that ``T`` in ``NDArray[T]`` allows."""
    generic = sys.modules["numpy"].generic
    cls = get_origin(annotation) or annotation
    if cls is Union or cls is UnionType:
        return tuple(item for option in get_args(annotation) for item in _item_types(option))
    return (cls if isinstance(cls, type) and issubclass(cls, generic) else generic,)


def _is_concrete(cls: Any) -> bool:
    """True for ``numpy.float32``, False for ``numpy.floating``."""
    return cls in sys.modules["numpy"].sctypeDict.values()


class NumpyArray(TypedDict):
    """A numpy array: its dtype as in "<f4", its shape, and its bytes in C order."""

    dtype: str
    shape: list[Annotated[int, Meta(ge=0)]]
    data: bytes


def _encode_array(array: Any) -> NumpyArray:
    _check_dtype(array.dtype)
    return {"dtype": array.dtype.str, "shape": list(array.shape), "data": array.tobytes()}


def _decode_array(items: tuple[type, ...], stored: NumpyArray | list[Any]) -> Any:
    """An array is never cast. A list, as people and JSON clients send it, gets a dtype that ``items`` allow."""
    numpy = sys.modules["numpy"]
    if isinstance(stored, list):
        return _array_of(stored, items)
    dtype = numpy.dtype(stored["dtype"])
    _check_dtype(dtype)
    if not _is_allowed(dtype, items):
        names = " | ".join(scalar.__name__ for scalar in items)
        raise TypeError(f"expected the dtype `{names}`, got `{dtype}`: convert the array with `astype()`")
    return numpy.frombuffer(stored["data"], dtype).reshape(stored["shape"]).copy()


def _is_allowed(dtype: Any, items: tuple[type, ...]) -> bool:
    """Whether ``items`` allow ``dtype``, ignoring the byte order and C's several names for one size of integer."""
    numpy = sys.modules["numpy"]
    return any(
        issubclass(dtype.type, scalar) or (_is_concrete(scalar) and numpy.dtype(scalar).str[1:] == dtype.str[1:])
        for scalar in items
    )


def _array_of(stored: list[Any], items: tuple[type, ...]) -> Any:
    """Build the array with the first allowed dtype that loses nothing. None stands for numpy's own choice."""
    numpy = sys.modules["numpy"]
    usual = numpy.int64, numpy.uint64, numpy.float64, numpy.complex128, numpy.str_
    if numpy.generic in items:
        return _without_loss(stored, None)
    *others, last = [*filter(_is_concrete, items)] or [next(scalar for scalar in usual if issubclass(scalar, items))]
    for dtype in (None, *others):
        with suppress(TypeError, ValueError, OverflowError):
            array = _without_loss(stored, dtype)
            if _is_allowed(array.dtype, items):
                return array
    return _without_loss(stored, last)


def _without_loss(stored: list[Any], dtype: Any) -> Any:
    """Build an array, or raise ``ValueError`` if an item would change. Only rounding to a smaller float is allowed."""
    numpy = sys.modules["numpy"]
    with numpy.errstate(all="ignore"):
        array = numpy.array(stored, dtype)
    _check_dtype(array.dtype)
    if array.dtype.kind in "mM":  # numpy parses times, and refuses what it cannot read
        return array
    for given, held in zip(numpy.array(stored, object).ravel(), array.ravel().tolist(), strict=True):
        is_rounded = type(given) is float and array.dtype.kind in "fc" and cmath.isfinite(given) == cmath.isfinite(held)
        if given != held and not is_rounded:
            raise ValueError(f"{given!r:.60} would become {held!r:.60} in the dtype `{array.dtype}`")
    return array


def _decode_float(cls: type, stored: float) -> Any:
    return _without_loss([stored], cls)[0]


def _check_dtype(dtype: Any) -> None:
    if dtype.kind not in ARRAY_KINDS:
        raise TypeError(f"a numpy array of the dtype `{dtype}` is not supported: convert it with `tolist()`")
