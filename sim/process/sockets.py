"""Gives a process the simulated sockets, also where it uses them through ``selectors``, ``fcntl`` or ``os``."""

from __future__ import annotations

import os
import selectors
import socket
import struct
from functools import partial
from importlib.util import find_spec
from typing import Any

from sim.base.errors import NotSimulated
from sim.process.scheduler import Scheduler
from sim.process.stand_ins import Function, stand_in
from sim.sockets.kernel import SimSocket
from sim.sockets.loop import descriptor_of
from sim.sockets.polling import Epoll
from sim.sockets.system_calls import SYSTEM_CALLS


def _on_network(call: Function, scheduler: Scheduler, _: Function, /, *args: Any, **options: Any) -> Any:
    return call(scheduler.loop, *args, **options)


for _owner, _name, _call in SYSTEM_CALLS:
    stand_in(_owner, _name)(partial(_on_network, _call))


@stand_in(socket, "setdefaulttimeout")
def _set_default_timeout(scheduler: Scheduler, _: Function, timeout: float | None) -> None:
    scheduler.locals[_set_default_timeout] = timeout


@stand_in(socket, "getdefaulttimeout")
def _get_default_timeout(scheduler: Scheduler, original: Function) -> Any:
    return scheduler.locals.get(_set_default_timeout, original())


if hasattr(selectors, "EpollSelector"):

    @stand_in(selectors.EpollSelector, "__init__")
    def _new_selector(scheduler: Scheduler, original: Function, selector: Any) -> None:
        selector._selector_cls = partial(Epoll, scheduler.loop)  # the class has kept the real one since its import
        original(selector)


def _simulated(scheduler: Scheduler, file: Any) -> SimSocket | None:
    return scheduler.loop.kernels.sockets.get(descriptor_of(file))


@stand_in(os, "get_blocking", "set_blocking", "get_inheritable", "set_inheritable")
def _flag(scheduler: Scheduler, original: Function, descriptor: int, *value: bool) -> Any:
    if (sock := _simulated(scheduler, descriptor)) is None:
        return original(descriptor, *value)
    return getattr(sock, original.__name__.replace("_blocking", "blocking"))(*value)


if find_spec("fcntl"):
    import fcntl
    import termios

    @stand_in(fcntl, "fcntl")
    def _control(scheduler: Scheduler, original: Function, file: Any, command: int, argument: Any = 0) -> Any:
        if (sock := _simulated(scheduler, file)) is None:
            return original(file, command, argument)
        match command:
            case fcntl.F_GETFD:
                return fcntl.FD_CLOEXEC
            case fcntl.F_SETFD:
                return 0  # there are no child processes
            case fcntl.F_GETFL:
                return os.O_RDWR if sock.timeout is None else os.O_RDWR | os.O_NONBLOCK
            case fcntl.F_SETFL:
                sock.setblocking(not argument & os.O_NONBLOCK)
                return 0
        raise NotSimulated(f"fcntl command {command} is not simulated for sockets: replace the call in the test")

    @stand_in(fcntl, "ioctl")
    def _control_device(scheduler: Scheduler, original: Function, file: Any, request: int, *args: Any) -> Any:
        if (sock := _simulated(scheduler, file)) is None:
            return original(file, request, *args)
        if request != termios.FIONBIO:
            raise NotSimulated(f"ioctl request {request} is not simulated for sockets: replace the call in the test")
        sock.setblocking(struct.unpack("i", args[0]) == (0,))
        return args[0]
