"""Finds the objects that a function refers to, by inspecting its bytecode without running it. ``hook_guess`` uses it.

The search follows globals, closures, defaults, bound arguments, attributes and constant keys into the program's own
plain functions and classes. It does not enter libraries, and it does not know which branches run.
"""

from __future__ import annotations

import dis
import inspect
import sys
import sysconfig
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from itertools import pairwise
from types import CodeType, FunctionType, MemberDescriptorType, MethodType
from typing import Any, TypeVar

OBJECTS_MAX = 2000  # the search runs on the event loop, so it ends here; a guess

_LIBRARY_FOLDERS = ("<frozen", sysconfig.get_path("stdlib"), "site-packages", "dist-packages")
_OUR_PACKAGES = ("crdt", "gossamer", "mesh")

T = TypeVar("T")


@dataclass(slots=True)
class References:
    """What a function and its helpers refer to."""

    objects: dict[int, object] = field(default_factory=dict)  # by id, since comparing them would run their code
    names: set[str] = field(default_factory=set)  # of globals, attributes, keywords and constant keys
    assigned: set[str] = field(default_factory=set)  # the names that it assigns, except those of local variables
    of_node: set[str] = field(default_factory=set)  # X of each `….node.X`, and "" if the node is used in another way
    has_while: bool = False

    def has(self, *wanted: object) -> bool:
        """Whether the function refers to any of these objects."""
        return any(id(thing) in self.objects for thing in wanted)

    def instances(self, cls: type[T]) -> list[T]:
        """The objects of this class. ``isinstance`` would make a lazy proxy load its target."""
        found: list[Any] = [thing for thing in self.objects.values() if issubclass(type(thing), cls)]
        return found


def references_of(function: Callable[..., Any], *, with_async: bool = False) -> References:
    """Search from ``function``. Async functions are entered only ``with_async``: calling one runs none of its code."""
    found = References()
    package = _package_of(function)
    pending = deque[object]([function])
    while pending and len(found.objects) < OBJECTS_MAX:
        thing = pending.popleft()
        if not found.has(thing):
            found.objects[id(thing)] = thing
            pending.extend(_wrapped_by(thing))
            if type(thing) is FunctionType and _is_of_program(thing, package):
                pending.extend(_read(thing, thing.__code__, found, with_async))
        if not pending:
            # Any name may be an attribute of any object, since objects are passed on in variables and arguments.
            members = (member for owner in found.objects.values() for member in _members(owner, found.names))
            pending.extend(member for member in members if not found.has(member))
    return found


def _package_of(function: Callable[..., Any]) -> str:
    while isinstance(function, partial):
        function = function.func
    return str(getattr(function, "__module__", "")).partition(".")[0]


def _is_of_program(function: FunctionType, package: str) -> bool:
    """Whether this is the program's own code. Its package always counts, since it may be installed among libraries."""
    own_package = str(function.__globals__.get("__name__")).partition(".")[0]
    if own_package in _OUR_PACKAGES:
        return False
    return own_package == package or not any(folder in function.__code__.co_filename for folder in _LIBRARY_FOLDERS)


def _wrapped_by(thing: Any) -> list[object]:
    """What a call of ``thing`` calls, and the arguments that are bound to it."""
    cls = type(thing)
    if cls is partial:
        return [thing.func, *thing.args, *thing.keywords.values()]
    if cls in (staticmethod, classmethod):
        return [thing.__func__]
    if cls is property:
        return [thing.fget]
    if cls is MethodType:
        return [thing.__func__, thing.__self__]
    if cls is type(len):  # such as `connection.commit`
        return [thing.__self__] if not inspect.ismodule(thing.__self__) else []
    implicit = {"__init__"} if issubclass(cls, type) else {"__call__", "__enter__", "__wrapped__"}
    return [*_members(thing, implicit)]


def _members(owner: Any, names: set[str]) -> Iterator[object]:
    if type(owner) is dict:
        yield from (owner[name] for name in sorted(names) if name in owner)
    elif type(owner) in (list, tuple):
        yield from owner[:1]  # the others are usually of the same kind
    elif type(owner) not in (str, bytes, int, float, bool, type(None)):
        for name in sorted(_attributes(owner, names)):
            with suppress(AttributeError, TypeError):
                member = inspect.getattr_static(owner, name)
                yield member.__get__(owner) if type(member) is MemberDescriptorType else member


def _attributes(owner: Any, names: set[str]) -> set[str]:
    """Those of ``names`` that ``owner`` has. A static look-up of each name would be too slow."""
    cls = owner if issubclass(type(owner), type) else type(owner)
    tables = [vars(base) for base in cls.__mro__]
    with suppress(Exception):  # it has slots, or is a proxy whose `__dict__` may raise anything
        tables.append(object.__getattribute__(owner, "__dict__"))
    return {name for table in tables for name in table.keys() & names}


def _read(function: FunctionType, code: CodeType, found: References, with_async: bool) -> Iterator[object]:
    """Note the names in ``code``, which is that of ``function`` or is nested in it. Yield the objects that it loads."""
    if code.co_flags & (inspect.CO_COROUTINE | inspect.CO_ASYNC_GENERATOR) and not with_async:
        return
    yield from function.__defaults__ or ()
    yield from (function.__kwdefaults__ or {}).values()
    found.names.update(code.co_names, code.co_freevars)
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from _read(function, constant, found, with_async)
        words = constant if isinstance(constant, tuple) else (constant,)
        found.names.update(word for word in words if isinstance(word, str) and word.isidentifier())

    cells = dict(zip(function.__code__.co_freevars, function.__closure__ or (), strict=True))
    instructions = [step for step in dis.get_instructions(code) if step.opname != "EXTENDED_ARG"]
    for step, following in pairwise(instructions):
        name = step.argval
        match step.opname:
            case "LOAD_GLOBAL":
                yield function.__globals__.get(name)
            case "IMPORT_NAME":
                yield sys.modules.get(name)
            case "LOAD_DEREF" if name in cells:
                with suppress(ValueError):  # it is not assigned yet
                    yield cells[name].cell_contents
            case "STORE_GLOBAL" | "STORE_DEREF" | "STORE_ATTR":
                found.assigned.add(name)
            case "LOAD_CONST" if following.opname == "STORE_SUBSCR":
                found.assigned.add(str(name))
            case "LOAD_ATTR" if name == "node":
                is_attribute = following.opname in ("LOAD_ATTR", "LOAD_METHOD")
                found.of_node.add(following.argval if is_attribute else "")
    found.has_while |= _has_while(instructions)


def _has_while(instructions: list[dis.Instruction]) -> bool:
    """Whether the code jumps back to anything but the head of a ``for``."""
    heads = {step.offset for step in instructions if step.opname == "FOR_ITER"}
    for index, step in enumerate(instructions):
        if "JUMP_BACKWARD" not in step.opname or "NO_INTERRUPT" in step.opname or step.argval in heads:
            continue
        # Python 3.12 puts the handlers of `try` and `with` last. Each ends with a short clean-up, and jumps back.
        clean_up = instructions[max(0, index - 4) : index]
        if sys.version_info[:2] != (3, 12) or all(earlier.opname != "POP_EXCEPT" for earlier in clean_up):
            return True
    return False
