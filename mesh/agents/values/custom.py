"""Types that are stored through a pair of functions: those of ``register_type``, and numpy's."""

from __future__ import annotations

import sys
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Annotated, Any, TypedDict, get_args

from msgspec import Meta

ARRAY_KINDS = "biufcmMSU"  # of dtypes whose bytes are the whole value: no pointers, and no named fields


@dataclass(frozen=True, slots=True)
class CustomType:
    """``encode`` returns a value of the type ``stored``, and ``decode`` takes one. ``schema`` replaces that type's."""

    stored: Any
    encode: Callable[[Any], Any]
    decode: Callable[[Any], Any]
    schema: dict[str, Any] | None = None


REGISTERED: dict[type, CustomType] = {}


def custom_type(cls: type, arguments: tuple[Any, ...] = ()) -> CustomType | None:
    """How ``cls`` is stored, if it or a base class is such a type. ``arguments``: those of a generic annotation."""
    for base in cls.__mro__:
        if base in REGISTERED:
            return REGISTERED[base]
    numpy = sys.modules.get("numpy")  # a program that has one of its classes has imported it
    if numpy is None:
        return None
    if cls is numpy.ndarray:
        dtype = next((each for each in get_args(arguments[-1]) if _is_concrete(each)), None) if arguments else None
        return CustomType(NumpyArray | list[Any], _encode_array, partial(_decode_array, dtype))
    scalars = {
        numpy.bool_: bool, numpy.timedelta64: None, numpy.integer: int, numpy.floating: float, numpy.str_: str,
        numpy.bytes_: bytes,
    }  # fmt: skip
    stored = next((plain for base, plain in scalars.items() if issubclass(cls, base)), None)
    if stored is None or cls is numpy.longdouble:
        return None
    return CustomType(stored, cls.item, cls if _is_concrete(cls) else numpy.dtype(stored).type)  # type: ignore[attr-defined]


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


def _decode_array(dtype: Any, stored: NumpyArray | list[Any]) -> Any:
    """A list, as people and JSON clients send it, gets the ``dtype`` of the annotation."""
    numpy = sys.modules["numpy"]
    if isinstance(stored, list):
        array = numpy.array(stored, dtype)
        _check_dtype(array.dtype)
        return array
    _check_dtype(dtype := numpy.dtype(stored["dtype"]))
    return numpy.frombuffer(stored["data"], dtype).reshape(stored["shape"]).copy()


def _check_dtype(dtype: Any) -> None:
    if dtype.kind not in ARRAY_KINDS:
        raise TypeError(f"a numpy array of the dtype `{dtype}` is not supported: convert it with `tolist()`")
