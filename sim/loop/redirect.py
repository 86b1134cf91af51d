"""Redirects the calls of a built-in function, also through references that were taken earlier.

Replacing ``time.time`` by name misses the references taken before: a default argument in cachetools, or a
``default_factory`` that pydantic and msgspec keep in compiled code. So the function object itself is changed. CPython
calls a built-in as ``method(self, args, kwargs)``, which is also the signature of ``PyObject_Call``. With that as its
method, and the replacement as its ``self``, it calls the replacement.
"""

import ctypes
import gc
from collections.abc import Callable
from datetime import datetime
from functools import cache
from types import BuiltinFunctionType
from typing import Any

from gossamer.sim.loop.bound import put

_VARARGS_AND_KEYWORDS = 3  # METH_VARARGS | METH_KEYWORDS
_Fields = ctypes.c_void_p * 5  # of PyCFunctionObject: m_ml, m_self, m_module, m_weakreflist, vectorcall
_SELF = 1  # indexes into these fields
_WEAK_REFERENCES = 3
_new_function = ctypes.PYFUNCTYPE(ctypes.py_object, *[ctypes.c_void_p] * 3)(("PyCFunction_NewEx", ctypes.pythonapi))


class _MethodDef(ctypes.Structure):
    _fields_ = (
        ("name", ctypes.c_char_p),
        ("method", ctypes.c_void_p),
        ("flags", ctypes.c_int),
        ("doc", ctypes.c_char_p),
    )


@cache
def _forwarding(name: str) -> _MethodDef:
    call = ctypes.cast(ctypes.pythonapi.PyObject_Call, ctypes.c_void_p)
    definition = _MethodDef(name.encode(), call, _VARARGS_AND_KEYWORDS, None)
    ctypes.pythonapi.Py_IncRef(ctypes.py_object(definition))  # a world may still be open when Python shuts down
    return definition


def _fields(function: Any) -> Any:
    return _Fields.from_address(id(function) + object.__basicsize__)


def can_redirect(function: object) -> bool:
    """Whether ``function`` is a built-in with the memory layout that this module expects."""
    return (
        type(function) is BuiltinFunctionType
        and BuiltinFunctionType.__basicsize__ == object.__basicsize__ + ctypes.sizeof(_Fields)
        and _fields(function)[_SELF] == id(function.__self__)
    )


def copy_of(function: Callable[..., Any]) -> Callable[..., Any]:
    """Return a built-in that keeps doing what ``function`` does now."""
    definition, owner, module, _, _ = _fields(function)
    copy: Callable[..., Any] = _new_function(definition, owner, module)
    return copy


def redirect(function: Callable[..., Any], replacement: Callable[..., Any]) -> Callable[[], None]:
    """Make ``function`` call ``replacement``. Returns the function that undoes this."""
    fields = _fields(function)
    definition, owner, module, _, vectorcall = fields
    ctypes.pythonapi.Py_IncRef(ctypes.py_object(replacement))
    forwarding = ctypes.addressof(_forwarding(function.__name__))
    # One assignment, so that no other thread sees half of the change.
    fields[:] = forwarding, id(replacement), module, fields[_WEAK_REFERENCES], None

    def undo() -> None:
        _fields(function)[:] = definition, owner, module, fields[_WEAK_REFERENCES], vectorcall
        ctypes.pythonapi.Py_DecRef(ctypes.py_object(replacement))

    return undo


def reducing_by_name(original: Callable[[Any], Any]) -> Callable[[Any], Any]:
    """Let ``pickle`` save a module's function by its name. A redirected one looks like a method of its replacement."""
    return lambda function: original(function) if function.__module__ is None else function.__name__


class _BoundOnce:
    """A class method of ``datetime`` that is the same object at each look-up."""

    def __init__(self, method: Any) -> None:
        self._method = method
        self._bound = method.__get__(None, datetime)

    def __get__(self, instance: object, kind: type) -> Any:
        return self._bound if kind is datetime else self._method.__get__(None, kind)


@cache
def bound_date_methods() -> list[Callable[..., Any]]:
    """Return all the objects that ``datetime.now`` and ``datetime.utcnow`` have evaluated to, or will.

    Each look-up makes a new one. Searching the heap is too slow to repeat for each world, so later look-ups share one.
    """
    names = ("now", "utcnow")
    for name in names:
        put(datetime, name, _BoundOnce(vars(datetime)[name]))
    was_frozen = gc.get_freeze_count() > 0
    gc.unfreeze()  # the search skips frozen objects
    holders = gc.get_referrers(datetime)
    if was_frozen:
        gc.freeze()
    return [holder for holder in holders if can_redirect(holder) and holder.__name__ in names]
