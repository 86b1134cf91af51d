"""Distinguishes gossamer's own code from the program that uses it."""

from types import FrameType


def is_own_code(where: str | FrameType | None) -> bool:
    """Whether the module of that name, or the code that runs in that frame, is part of gossamer.

    Built-in scenarios are not. They are installed with gossamer, but use it as any program does.
    """
    module = where.f_globals.get("__name__") if isinstance(where, FrameType) else where
    package, *inner = str(module).split(".")
    return package == "gossamer" and "scenarios" not in inner
