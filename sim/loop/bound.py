"""Replaces clocks that modules imported before the world began, such as ``from time import time``.

The attributes of ``time`` and ``random`` are replaced while a world is open (see ``ambient``); whoever bound one
earlier would go on asking the real one. So modules of the program under test get the answer in its place, once and for
good: while no world runs it asks the real one. Built-in functions need none of this: see ``redirect``.
"""

from __future__ import annotations

import ctypes
import gc
import sys
from collections.abc import Iterator, Mapping
from contextlib import suppress
from types import FunctionType, ModuleType
from typing import Any

from sim.base.place import is_of_library

_IMMUTABLE = 1 << 8  # Py_TPFLAGS_IMMUTABLETYPE

Answers = Mapping[int, Any]  # by the id of what it stands in for


def rebind(answers: Answers) -> None:
    """Put ``answers`` where modules of the program under test hold what they answer for."""
    for module in list(sys.modules.values()):
        file = getattr(module, "__file__", None)
        if isinstance(module, ModuleType) and isinstance(file, str) and not is_of_library(file):
            for name, value in list(vars(module).items()):
                if id(value) in answers:
                    setattr(module, name, answers[id(value)])
                elif getattr(value, "__module__", None) == module.__name__:
                    for function in _functions(value, answers):
                        _rebind_function(function, answers)


def _functions(value: Any, answers: Answers) -> Iterator[FunctionType]:
    """A function, or those of a class; a class's own attributes are dealt with on the way."""
    if isinstance(value, FunctionType):
        yield value
    elif isinstance(value, type):
        for name, each in list(vars(value).items()):
            if id(each) in answers:
                setattr(value, name, staticmethod(answers[id(each)]))  # what C made never was a method
            elif isinstance(function := getattr(each, "__func__", each), FunctionType):
                yield function


def _rebind_function(function: FunctionType, answers: Answers) -> None:
    """Its default arguments, and what it closes over, as a dataclass' ``default_factory``."""
    if any(id(each) in answers for each in function.__defaults__ or ()):
        function.__defaults__ = tuple(answers.get(id(each), each) for each in function.__defaults__ or ())
    if function.__kwdefaults__ and any(id(value) in answers for value in function.__kwdefaults__.values()):
        function.__kwdefaults__ = {name: answers.get(id(each), each) for name, each in function.__kwdefaults__.items()}
    for cell in function.__closure__ or ():
        with suppress(ValueError):  # still empty
            if id(cell.cell_contents) in answers:
                cell.cell_contents = answers[id(cell.cell_contents)]


def put(kind: type, name: str, value: Any) -> Any:
    """Replace an attribute of a type that was made in C, wherever that type is held; what it was."""
    (attributes,) = (each for each in gc.get_referents(kind.__dict__) if isinstance(each, dict))
    before, attributes[name] = attributes[name], value
    ctypes.pythonapi.PyType_Modified(ctypes.py_object(kind))  # what was looked up is forgotten
    return before


def assign(owner: object, name: str, value: object) -> None:
    """``setattr``, also for a type that was made in C."""
    if isinstance(owner, type) and owner.__flags__ & _IMMUTABLE:
        put(owner, name, value)
    else:
        setattr(owner, name, value)
