"""The methods of a program's event loop for pipes and subprocesses."""

import asyncio
import os
import subprocess
from multiprocessing.process import BaseProcess
from typing import Any

from gossamer.sim.base.errors import NotSimulated
from gossamer.sim.loop.border import NO_SUBPROCESS, IsolatedLoop
from gossamer.sim.machine.machine import Process
from gossamer.sim.process.children import Family
from gossamer.sim.process.multiprocessing_state import separate_state
from gossamer.sim.process.scheduler import Scheduler
from gossamer.sim.process.stand_ins import Function, is_on_host, stand_in

_UNIX_LOOP: Any = asyncio.SelectorEventLoop


@stand_in(subprocess.Popen, "__init__")
def _new_subprocess(scheduler: Scheduler, original: Function, /, *args: Any, **options: Any) -> None:
    __tracebackhide__ = True
    if os.name != "posix" or not is_on_host(scheduler):
        raise NotSimulated(NO_SUBPROCESS)
    separate_state(scheduler)
    original(*args, **options)


if os.name != "posix":

    @stand_in(BaseProcess, "start")
    def _refuse_child(*_: object) -> None:
        raise NotSimulated(NO_SUBPROCESS)


class SubprocessLoop(IsolatedLoop):
    """A mixin: asyncio's own transports, with the end of a child reported by the simulator instead of a watcher."""

    owner: Process

    def _make_read_pipe_transport(self, *args: Any, **options: Any) -> Any:
        return _UNIX_LOOP._make_read_pipe_transport(self, *args, **options)

    def _make_write_pipe_transport(self, *args: Any, **options: Any) -> Any:
        return _UNIX_LOOP._make_write_pipe_transport(self, *args, **options)

    async def _make_subprocess_transport(self, *args: Any, **options: Any) -> Any:
        waiter = self.create_future()
        transport = vars(asyncio)["unix_events"]._UnixSubprocessTransport(self, *args, waiter=waiter, **options)
        family: Family = self.owner.leader.locals[Family]
        child = family.unreaped[transport.get_pid()]

        def reap() -> None:
            family.unreaped.pop(child.process.pid, None)
            transport._process_exited(child.status)

        if child.status is None:
            child.on_exit.append(lambda: self.owner.soon(reap))
        else:
            self.owner.soon(reap)
        try:
            await waiter
        except SystemExit, KeyboardInterrupt:
            raise
        except BaseException:
            transport.close()
            await transport._wait()
            raise
        return transport


def _on_hosts(name: str) -> Function:
    def call(loop: SubprocessLoop, /, *args: Any, **options: Any) -> Any:
        has_children = os.name == "posix" and loop.owner.leader.pid != 0
        return getattr(asyncio.BaseEventLoop if has_children else IsolatedLoop, name)(loop, *args, **options)

    return call


for _name in ("connect_read_pipe", "connect_write_pipe", "subprocess_exec", "subprocess_shell"):
    setattr(SubprocessLoop, _name, _on_hosts(_name))
