"""Records an exception, and builds it again so that the same ``except`` clause matches, also in another process.

A record is data. It never causes an import, and the constructor of an application's exception is never called.
"""

from __future__ import annotations

import sys
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import is_dataclass
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from pathlib import Path, PurePath
from types import BuiltinFunctionType, MemberDescriptorType
from typing import Any, NamedTuple
from uuid import UUID

import msgspec

from gossamer.moved import present_path
from mesh.base.error_texts import leaves, message_of, summary
from mesh.base.stored_names import stored_module

TEXT_CHARS_MAX = 3000
TEXT_BYTES_MAX = 6000  # leaves room for the details where a character takes four bytes
FAILURE_BYTES_MAX = 16 << 10
DEPTH_MAX = 12  # of attributes and nested errors; a guess
NAMESAKES_MAX = 256  # classes of one name that a rebuilt error inherits from; more make `type()` slow
CUT = "…"

_SYNTHETIC = "__recorded_failure__"  # marks the classes that `rebuild` creates, and holds the bases that were recorded
_MAIN = frozenset({"__main__", "__mp_main__"})
_AS_TEXT = {each.__name__: each for each in (datetime, date, time, timedelta, Decimal, UUID)}
_COLLECTIONS: dict[str, Any] = {each.__name__: each for each in (list, tuple, set, frozenset)}
_BASES = (int, float, str, bytes)
_OWN_CLASSES = (BaseException, Exception, object)

_Name = tuple[str, str]  # module and qualified name


class Failure(msgspec.Struct, frozen=True, array_like=True):
    """A recorded exception. ``text`` is for people: "ValueError: card declined". ``details`` is for ``rebuild``."""

    text: str
    details: bytes = b""


class _Error(msgspec.Struct, array_like=True):
    """``classes``: its class, then its bases. ``message``: its ``str()``; None if that is its only argument."""

    classes: list[_Name]
    message: Any = None
    args: list[Any] = []
    attributes: dict[str, Any] = {}
    members: list[_Error] = []
    cause: _Error | None = None
    context: _Error | None = None


class _Object(msgspec.Struct, array_like=True):
    """The outline of an object in an error. ``truth``: its ``bool()``; None if that raises."""

    classes: list[_Name]
    by_identity: bool  # its class does not define ``==``
    truth: bool | None = None
    attributes: dict[str, Any] = {}
    text: Any = None
    shown: Any = None


class _Limits(NamedTuple):
    chars: int  # of each text
    items: int  # of each collection; 0: no attributes, and no cause


# Each is tried in turn, until the record fits.
_LIMITS = (_Limits(16_000, 4000), _Limits(3000, 100), _Limits(500, 20), _Limits(100, 5), _Limits(40, 0))


class _TooLarge(BaseException):
    """Ends an attempt to record an error. No ``Exception``, because those of the application are ignored."""


def chain(error: BaseException) -> list[BaseException]:
    """``error``, and all that it leads to as a member of a group, a cause or a context; each once, nearest first."""
    found, seen = [error], {id(error)}
    for each in found:
        members = each.exceptions if isinstance(each, BaseExceptionGroup) else ()
        for other in (*members, each.__cause__, each.__context__):
            if other is not None and id(other) not in seen:
                seen.add(id(other))
                found.append(other)
    return found


# -- recording -------------------------------------------------------------------------------------------------------


def describe(error: BaseException) -> Failure:
    """The record of ``error``. Long texts and collections in it are cut so that it fits. Never raises."""
    text = summary(error)
    text = _cut(text[: TEXT_CHARS_MAX + 1].encode(errors="backslashreplace").decode(), TEXT_CHARS_MAX)
    text = text.encode()[:TEXT_BYTES_MAX].decode(errors="ignore")
    room = FAILURE_BYTES_MAX - len(text.encode()) - 16  # 16: the headers of MessagePack
    for limits in _LIMITS:
        with suppress(Exception, _TooLarge):
            details = msgspec.msgpack.encode(_Recorder(limits, message_of(error)).error(error, 0))
            if len(details) <= room:
                return Failure(text, details)
    return Failure(text)


def _cut(text: str, chars: int) -> str:
    return text if len(text) <= chars else text[: chars - 1] + CUT


def _name(cls: type) -> _Name:
    return stored_module(cls), cls.__qualname__


def _lineage(cls: type) -> list[_Name]:
    if _SYNTHETIC in vars(cls):
        return list(vars(cls)[_SYNTHETIC])
    return [_name(each) for each in cls.__mro__ if issubclass(each, BaseException) and each not in _OWN_CLASSES]


def _attributes(thing: object) -> dict[str, Any]:
    """What an object holds in its dict, its slots, and the fields of a class that is written in C."""
    found = (
        {name: getattr(thing, name) for name in getattr(type(thing), "_fields", ())} if isinstance(thing, tuple) else {}
    )
    for cls in type(thing).__mro__:
        for name, each in vars(cls).items():
            if isinstance(each, MemberDescriptorType) and not name.startswith("__"):
                with suppress(AttributeError):
                    found[name] = each.__get__(thing)
    return found | {name: each for name, each in getattr(thing, "__dict__", {}).items() if type(name) is str}


def _is_pydantic(cls: type) -> bool:
    return hasattr(cls, "from_exception_data") and hasattr(cls, "errors")


class _Recorder:
    """Turns errors and their attributes into plain values. Anything but a scalar becomes ``[tag, …]``."""

    def __init__(self, limits: _Limits, message: str) -> None:
        self._limits, self._message = limits, message
        self._room = FAILURE_BYTES_MAX  # counted down by less than the real size; it bounds the work
        self._open: set[int] = set()

    def error(self, error: Any, depth: int) -> _Error:
        self._open.add(id(error))
        message, record = message_of(error), _Error(_lineage(type(error)))
        self._spend(10 * len(record.classes))
        attributes = _attributes(error)
        if isinstance(error, BaseExceptionGroup):
            record.args = [self.value(error.message, depth)]
            record.members = [self.error(each, depth + 1) for each in self._members(error, depth)]
            del attributes["message"], attributes["exceptions"]
        elif _is_pydantic(type(error)):
            record.args = [error.title, self.value(_line_errors(error, message), depth)]
        else:
            record.args = [self.value(each, depth + 1) for each in error.args[: self._limits.items or 2]]
        if isinstance(error, AttributeError):
            attributes.pop("obj", None)  # any object of the program
        if record.args != [_cut(message, self._limits.chars)]:
            record.message = self.value(message, depth)
        if self._limits.items:
            record.attributes = {name: self.value(each, depth + 1) for name, each in attributes.items()}
            record.cause = self._earlier(error.__cause__, depth)
            record.context = None if error.__suppress_context__ else self._earlier(error.__context__, depth)
        self._open.discard(id(error))
        return record

    def _earlier(self, error: BaseException | None, depth: int) -> _Error | None:
        return None if error is None or id(error) in self._open or depth >= DEPTH_MAX else self.error(error, depth + 4)

    def _members(self, group: BaseExceptionGroup[Any], depth: int) -> list[BaseException]:
        """All members if they fit. Otherwise a flat list with one error of each class, so ``except*`` matches."""
        if len(group.exceptions) <= self._limits.items and depth < DEPTH_MAX // 2:
            return list(group.exceptions)
        kept: list[BaseException] = []
        seen = Counter[tuple[_Name, ...]]()
        for each in leaves(group):
            seen[lineage := tuple(_lineage(type(each)))] += 1
            if seen[lineage] == 1 or len(kept) < self._limits.items:
                kept.append(each)
        return kept

    def _spend(self, size: int) -> None:
        self._room -= size
        if self._room < 0:
            raise _TooLarge

    def value(self, value: Any, depth: int) -> Any:
        self._spend(1)
        cls, limits = type(value), self._limits
        if value is None or cls is bool or cls is float:
            return value
        if cls is int:
            return value if value.bit_length() < 64 else ["int", hex(value)]
        if cls is bytes:
            self._spend(min(len(value), limits.chars))
            return value[: limits.chars]
        if cls is str:
            self._spend(len(value := _cut(value, limits.chars)))
            raw = value.encode(errors="surrogatepass")
            return value if raw == value.encode(errors="ignore") else ["str", raw]
        if cls is RecordedObject:
            return ["outline", value._outline]
        if depth > DEPTH_MAX or id(value) in self._open:
            return self._outline(value, depth, with_attributes=False)
        if isinstance(value, BaseException):
            return ["error", self.error(value, depth + 1)]
        if isinstance(value, dict) or cls in _COLLECTIONS.values():
            self._open.add(id(value))
            items = zip(value.items() if isinstance(value, dict) else value, range(limits.items), strict=False)
            found = [self.value(each, depth + (not isinstance(value, dict))) for each, _ in items]
            self._open.discard(id(value))
            return ["dict" if isinstance(value, dict) else cls.__name__, *found]
        if cls in _AS_TEXT.values():
            return [cls.__name__, msgspec.to_builtins(value)]
        if isinstance(value, PurePath):
            return ["path", self.value(str(value), depth), isinstance(value, Path)]
        if isinstance(value, type) and _loaded_class(*_name(value)) is value:
            return ["class", _name(value), self._outline(value, depth, with_attributes=False)]
        if isinstance(value, Enum):
            return ["subclass", _name(cls), self.value(value.value, depth + 1)]
        for base in _BASES:
            if isinstance(value, base):
                return ["subclass", _name(cls), self.value(base.__getnewargs__(value)[0], depth)]  # type: ignore[arg-type]
        return self._outline(value, depth, with_attributes=True)

    def _outline(self, thing: object, depth: int, *, with_attributes: bool) -> list[Any]:
        """Of any other object: its public scalar attributes. Its text only if the message quotes it anyway, because
        that of an HTTP request, for example, may show a token."""
        cls: Any = type(thing)
        outline = _Object([_name(each) for each in cls.__mro__[:-1] or [cls]], cls.__eq__ is object.__eq__)
        outline.text, outline.shown = self._quoted(str, thing), self._quoted(repr, thing)
        with suppress(Exception):
            outline.truth = bool(thing)
        with suppress(Exception):
            public = [each for each in _attributes(thing).items() if with_attributes and not each[0].startswith("_")]
            for name, each in public[: self._limits.items]:
                is_scalar = each is None or isinstance(each, (*_BASES, Enum))
                outline.attributes[name] = self.value(each, depth if is_scalar else DEPTH_MAX + 1)
        return ["outline", outline]

    def _quoted(self, show: Callable[[object], str], thing: object) -> Any:
        with suppress(Exception):
            if (text := show(thing)) in self._message:
                return self.value(text, 0)
        return None


def _line_errors(error: Any, message: str) -> list[dict[str, Any]]:
    """The errors of pydantic's ``ValidationError``, with their input unless the model hides it."""
    return list(error.errors(include_url=False, include_input="input_value=" in message))


# -- rebuilding ------------------------------------------------------------------------------------------------------


class RecordedObject:
    """Stands for an object in a recorded exception, such as an HTTP response.

    Its public scalar attributes, its truth and ``isinstance`` are as in the first run. What the record cannot answer
    raises, since a guess could send the replay down another branch.
    """

    def __init__(self, outline: _Object, build: Callable[[Any], Any]) -> None:
        vars(self).update({name: build(each) for name, each in outline.attributes.items()})
        self._outline, self._name = outline, outline.classes[0][1].rpartition(".")[2]
        self._shown: str = build(outline.shown) or f"<recorded {self._name}>"
        self._text: str = build(outline.text) or self._shown

    @property  # type: ignore[misc]
    def __class__(self) -> type:
        loaded = (_loaded_class(*each) for each in self._outline.classes)
        return next((each for each in loaded if each is not None), RecordedObject)

    def __str__(self) -> str:
        return self._text

    def __repr__(self) -> str:
        return self._shown

    def __bool__(self) -> bool:
        if self._outline.truth is None:
            raise TypeError(self._missing("the truth"))
        return self._outline.truth

    def __eq__(self, other: object) -> bool:
        if other is None or other is self:
            return other is self
        if self._outline.by_identity:
            if _name(other.__class__) == self._outline.classes[0]:  # it may be that very object, such as a constant
                raise TypeError(self._missing("the identity"))
            return False
        cls: Any = self.__class__
        if is_dataclass(cls) and _name(self.__class__) == self._outline.classes[0]:  # it compares the attributes
            return cls.__eq__(self, other) is True  # type: ignore[call-arg]
        raise TypeError(self._missing("the whole value"))

    __hash__ = object.__hash__

    def __getattr__(self, name: str) -> Any:
        raise AttributeError(self._missing(repr(name)))

    def _missing(self, what: str) -> str:
        return f"{what} of this {vars(self).get('_name')} was not recorded with the exception: read it inside the step"


def rebuild(failure: Failure) -> Exception:
    """An exception like the recorded one. Never raises.

    It has the recorded class if that is loaded and gives the same ``str()``. Otherwise it has a new class of the same
    name, which inherits from all recorded classes that are loaded.
    """
    with suppress(Exception):
        return _Builder().error(msgspec.msgpack.decode(failure.details, type=_Error))
    name, _, message = failure.text.partition(": ")
    if not name.isidentifier():
        name, message = "Exception", failure.text
    return _Builder().error(_Error([("builtins", name)], args=[message]))


class _Builder:
    """Builds the errors of one record."""

    def __init__(self) -> None:
        self._loaded: dict[str, list[type]] = {}
        classes: list[type] = [Exception]
        seen = set(classes)
        for cls in classes:
            if _SYNTHETIC not in vars(cls):
                self._loaded.setdefault(cls.__qualname__, []).append(cls)
                subclasses: list[type] = type.__subclasses__(cls)
                classes += [each for each in subclasses if each not in seen]
                seen.update(subclasses)

    def _find(self, name: _Name) -> list[type]:
        """The loaded classes of that name, the newest first. A function that defines one makes a new one in each call,
        and the record cannot say which the caller will catch."""
        module, qualified = name
        named = self._loaded.get("ExceptionGroup" if qualified == "BaseExceptionGroup" else qualified, [])
        found = [each for each in named if each.__module__ == present_path(module)]
        # A file is `__main__` where it is run, and has its own name where it is imported.
        found = found or [each for each in named if _MAIN & {module, each.__module__} and module != "builtins"]
        return found[::-1][:NAMESAKES_MAX]

    def error(self, record: _Error) -> Exception:
        args = tuple(map(self.value, record.args))
        message = args[0] if record.message is None else self.value(record.message)
        if record.members:
            args = (args[0], [self.error(each) for each in record.members])
        attributes = {name: self.value(each) for name, each in record.attributes.items()}
        error = self._closest(record.classes or [_name(Exception)], args, attributes, message)
        if record.cause is not None:
            BaseException.__setattr__(error, "__cause__", self.error(record.cause))
        if record.context is not None:
            BaseException.__setattr__(error, "__context__", self.error(record.context))
        return error

    def _closest(
        self, names: list[_Name], args: tuple[Any, ...], attributes: dict[str, Any], message: str
    ) -> Exception:
        found = [self._find(each) for each in names]
        own = None
        if len(found[0]) == 1:
            with suppress(Exception):
                own = _instance(found[0][0], args, attributes, message)
                if str(own) == message or message.endswith(CUT):
                    return own
        for bases in _choices_of_bases(found):
            with suppress(Exception):
                return _instance(_synthetic(names, bases, message), args, attributes, message)
            if own is not None:  # its class allows no subclasses
                return own
        return Exception(message)

    def value(self, value: Any) -> Any:
        if not isinstance(value, list):
            return value
        match value:
            case ["int", digits]:
                return int(digits, 16)
            case ["str", raw]:
                return raw.decode(errors="surrogatepass")
            case ["error", record]:
                return self.error(msgspec.convert(record, _Error))
            case ["path", text, is_concrete]:
                return (Path if is_concrete else PurePath)(self.value(text))
            case ["subclass", [module, qualified], inner]:
                return _subclass_value(module, qualified, self.value(inner))
            case ["class", [module, qualified], outline]:
                return _loaded_class(module, qualified) or self.value(outline)
            case ["outline", outline]:
                return RecordedObject(msgspec.convert(outline, _Object), self.value)
            case ["object", name, attributes, *texts]:  # an outline without its class and truth
                return RecordedObject(_Object([("", name)], True, True, attributes, *texts), self.value)
            case ["dict", *pairs]:
                return dict(each for each in map(self.value, pairs) if isinstance(each, tuple))
            case [tag, *items] if tag in _COLLECTIONS:
                return _COLLECTIONS[tag](map(self.value, items))
            case [tag, text] if tag in _AS_TEXT:
                return msgspec.convert(text, _AS_TEXT[tag])
        return None  # written by a later release


def _choices_of_bases(found: list[list[type]]) -> Iterator[list[type]]:
    """All loaded classes; then, for those that cannot be combined or created, fewer and fewer."""
    yield [each for namesakes in found for each in namesakes]
    newest = [namesakes[0] for namesakes in found if namesakes]
    yield from (newest[at:] for at in range(len(newest) + 1))


def _synthetic(names: list[_Name], bases: list[type], message: str) -> type:
    module, qualified = names[0]
    inherited = {base for each in bases for base in each.__mro__[1:]}
    body = {"__module__": module, "__qualname__": qualified, "__str__": lambda _: message, _SYNTHETIC: names}
    direct = tuple(dict.fromkeys(each for each in bases if each not in inherited))
    return type(qualified.rpartition(".")[2], direct or (Exception,), body)


def _instance(cls: Any, args: tuple[Any, ...], attributes: dict[str, Any], message: str) -> Exception:
    """An instance of ``cls``, made without its own ``__new__`` and ``__init__``: what they take is not known."""
    if _is_pydantic(cls):
        error = _validation_error(cls, args[0], args[1], message)
    else:
        layout = cls
        while not isinstance(vars(layout).get("__new__"), BuiltinFunctionType):
            layout = layout.__base__
        error = layout.__new__(cls, *args) if issubclass(cls, BaseExceptionGroup) else layout.__new__(cls)
        vars(BaseException)["args"].__set__(error, args)
    for name, each in attributes.items():
        slots = [vars(base)[name] for base in cls.__mro__ if isinstance(vars(base).get(name), MemberDescriptorType)]
        if not slots:
            vars(error)[name] = each
        elif each is not None or not hasattr(error, name):  # `OSError` shows a file name that was set to None
            with suppress(AttributeError, TypeError):
                slots[0].__set__(error, each)
    assert isinstance(error, Exception)
    return error


def _validation_error(cls: Any, title: str, lines: list[dict[str, Any]], message: str) -> Any:
    """pydantic's error has no state that could be set. It writes the messages itself, from the types of the errors."""
    custom = sys.modules["pydantic_core"].PydanticCustomError
    hidden = "input_value=" not in message
    errors = []
    for input_type in ("python", "json"):
        details = []
        for line in lines:
            detail = {"input": None, **line}
            with suppress(Exception):
                if cls.from_exception_data(title, [detail], input_type).errors()[0]["msg"] == line["msg"]:
                    details.append(detail)
                    continue
            details.append({**detail, "type": custom(line["type"], line["msg"], line.get("ctx"))})
        errors.append(cls.from_exception_data(title, details, input_type, hidden))
    return next((each for each in errors if str(each) == message), errors[0])


def _loaded_class(module: str, qualified: str) -> type | None:
    with suppress(Exception):
        found: Any = sys.modules[present_path(module)]
        for name in qualified.split("."):
            found = vars(found)[name]
        if isinstance(found, type):
            return found
    return None


def _subclass_value(module: str, qualified: str, value: Any) -> Any:
    """``value`` as a member of its enum, or as its subclass of a scalar type, if that class is loaded."""
    with suppress(Exception):
        cls: Any = _loaded_class(module, qualified)
        if issubclass(cls, Enum):
            return cls(value)
        if type(value) in _BASES and issubclass(cls, type(value)):
            return type(value).__new__(cls, value)
    return value
