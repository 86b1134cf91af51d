"""The registry of monkey patches (stand-ins) for the Python functions that behave differently in a simulated process.

The modules of this package add to it when they are imported. ``sim/machine/ambient.py`` installs the replacements while
a world is open. Those of ``stand_in`` call their original unless the caller is simulated code, so the test's own lines
and real threads are not affected.
"""

from collections.abc import Callable
from functools import partial
from types import FunctionType
from typing import Any

from gossamer.sim.process.scheduler import Scheduler

Function = Callable[..., Any]

STAND_INS: list[tuple[Any, str, Callable[[Function], Function]]] = []
"""A module or class, the name of its function, and what makes the replacement from the original."""

HOST_STAND_INS: list[tuple[Any, str, Callable[[Function], Function]]] = []
"""The patches that a world installs with its first host, so that they cost worlds of bare nodes nothing."""


def stand_in[F: Function](owner: object, *names: str) -> Callable[[F], F]:
    """Decorator: in a running world, call ``function(scheduler, original, *args)`` instead of ``owner.name(*args)``."""

    def register(function: F) -> F:
        STAND_INS.extend((owner, name, partial(dispatching, function)) for name in names if hasattr(owner, name))
        return function

    return register


def host_stand_in[F: Function](owner: object, *names: str) -> Callable[[F], F]:
    """Like ``stand_in``, but only for the processes of hosts."""

    def register(function: F) -> F:
        make = partial(dispatching, function, only_on_hosts=True)
        HOST_STAND_INS.extend((owner, name, make) for name in names if hasattr(owner, name))
        return function

    return register


def is_on_host(scheduler: Scheduler) -> bool:
    """Whether the calling code runs on a host."""
    process = scheduler.process
    return process is not None and process.pid != 0


def dispatching(function: Function, original: Function, *, only_on_hosts: bool = False) -> Function:
    """The replacement of ``original`` that ``stand_in`` describes."""

    def dispatch(*args: Any, **options: Any) -> Any:
        __tracebackhide__ = True
        scheduler = Scheduler.here()
        if scheduler is None or (only_on_hosts and not is_on_host(scheduler)):
            return original(*args, **options)
        return function(scheduler, original, *args, **options)

    return dispatch


def change_in_place(target: Any, make: Callable[[Function], Function]) -> None:
    """Give a Python function a stand-in, which also applies to the references to it that were taken earlier."""

    def forward(*args: Any, _replacement: Function, **options: Any) -> Any:
        return _replacement(*args, **options)

    if not isinstance(target, FunctionType) or target.__closure__:  # a test may have replaced it
        return
    original = FunctionType(target.__code__, target.__globals__, target.__name__, target.__defaults__)
    original.__kwdefaults__ = target.__kwdefaults__
    # The new code runs with the globals of ``target``, so it gets the replacement as a default argument.
    target.__kwdefaults__ = {"_replacement": make(original)}
    target.__code__ = forward.__code__
