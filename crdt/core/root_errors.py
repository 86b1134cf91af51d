"""The base classes of all errors. They are in the lowest package, so that all other packages can share them.

Programs import them from ``gossamer``.
"""

from typing import Any

__all__ = ["MayHaveHappened", "MeshError", "NotPermitted", "TryAgain", "UsageError", "ValueRefused"]


class MeshError(Exception):
    """Root of all that a node raises. State is unchanged unless a subclass notes otherwise."""

    # True for a "not found" error that missing rights can also cause. A client then checks whether it lacks them.
    _may_be_hidden = False
    # The pause that a rate limit demands, if one has caused this error.
    _rate_limit_s: float | None = None

    def __reduce__(self) -> tuple[Any, ...]:
        """Let ``copy`` and ``pickle`` rebuild the error without calling ``__init__``.

        By default they would pass ``args``, which has the message, whereas the subclasses expect their fields.
        """
        state = {"args": self.args, **vars(self)}
        if isinstance(self, OSError):
            for name in ("errno", "strerror", "filename", "filename2"):
                value = getattr(self, name)
                if value is not None:
                    state[name] = value
        return _blank, (type(self),), state


def _blank(cls: type[MeshError]) -> MeshError:
    return cls.__new__(cls)


class TryAgain(MeshError):
    """Nothing has happened, and the cause is temporary, such as a busy member. Repeat the call after a pause."""


class MayHaveHappened(MeshError):
    """The outcome may be unknown. Check the effect before you repeat the call, unless it is idempotent.

    ``may_take_effect`` is false if this call is known to have changed nothing.
    """

    may_take_effect: bool = True


class NotPermitted(MeshError):
    """A right or a credential is missing. Repeating does not help until an administrator has given it."""


class UsageError(MeshError):
    """The call is wrong as it is written. Repeating does not help: change the program or its configuration."""


class ValueRefused(UsageError, ValueError):
    """A value that can be neither sent nor held in a space: wrong type, too large, too deep, NaN, over 64 bits.

    Nothing was sent or written. ``rule`` names the limit or the type.
    """

    rule: str
