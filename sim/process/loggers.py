"""Gives each process of a host its own configuration of ``logging``.

The logger objects stay shared, since shared libraries keep them in their globals, and a test finds them by name. What
a process assigns to them holds only during its turns. So each process starts from the test's configuration.
"""

import logging
import logging.config
from logging import Logger
from typing import Any

from gossamer.sim.process.modules import own_globals
from gossamer.sim.process.scheduler import Scheduler
from gossamer.sim.process.stand_ins import Function, host_stand_in


def begin_logging() -> None:
    """Start the calling process with a root logger without handlers, or ``basicConfig`` would do nothing under pytest.

    The test's handlers still receive the records, through a parent of the root.
    """
    of_test = Logger("test")
    of_test.handlers = logging.root.handlers
    logging.root.parent = of_test
    logging.root.handlers = []


def _is_shared(logger: Logger) -> bool:
    return logger is logging.root or Logger.manager.loggerDict.get(vars(logger).get("name", "")) is logger


def _known_names(scheduler: Scheduler) -> set[str]:
    """The names of the loggers that the calling process has asked for."""
    names: set[str] = scheduler.locals.setdefault(Logger, set())
    return names


@host_stand_in(Logger, "__setattr__")
def _assign(scheduler: Scheduler, original: Function, logger: Logger, name: str, value: object) -> None:
    if (own := own_globals(scheduler)) is not None and _is_shared(logger):
        own.attributes.claim(logger, name)
    original(logger, name, value)


@host_stand_in(logging.Filterer, "addFilter", "removeFilter")
def _change_filters(_: Scheduler, original: Function, filterer: logging.Filterer, filter: object) -> None:
    filterer.filters = [*filterer.filters]
    original(filterer, filter)


@host_stand_in(Logger, "isEnabledFor")
def _is_enabled(_: Scheduler, __: Function, logger: Logger, level: int) -> bool:
    """Bypass the logger's cache, which holds the answers for the test's levels."""
    return not logger.disabled and level > logger.manager.disable and level >= logger.getEffectiveLevel()


@host_stand_in(logging.Manager, "getLogger")
def _get_logger(scheduler: Scheduler, original: Function, manager: Any, name: str) -> Any:
    own = own_globals(scheduler)
    if own is None or name in _known_names(scheduler):
        return original(manager, name)
    chosen = manager.loggerClass
    kind = chosen or logging.getLoggerClass()
    manager.loggerClass = own.logger_class  # the shared object must not have a class of this process
    try:
        with scheduler.loop.outside():
            logger = original(manager, name)
    finally:
        manager.loggerClass = chosen
    _known_names(scheduler).add(name)
    own.separate(logger)  # programs also change the list in place
    if kind is not own.logger_class:
        logger.__class__ = kind
        parent = logger.parent
        kind.__init__(logger, name)
        logger.parent = parent
        own.attributes.release(logger, "parent")
    return logger


@host_stand_in(logging.config, "_handle_existing_loggers")
def _disable_existing(scheduler: Scheduler, original: Function, existing: list[str], *args: Any) -> None:
    """Let ``disable_existing_loggers`` reach only those that a real process would have by now."""
    own = own_globals(scheduler)
    imported = {} if own is None else own.imported
    known = _known_names(scheduler)
    original([name for name in existing if name in known or imported.get(name.partition(".")[0])], *args)
