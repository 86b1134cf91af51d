"""Runs one try of a step in a subprocess, which can be killed, and whose crash does not affect the node.

The process is a new interpreter, since a fork would inherit the locks of the node's threads and the program's
connections. cloudpickle sends the functions of a script by value, so the script does not run a second time.
"""

import asyncio
import io
import pickle
import sys
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from signal import SIGTERM
from types import ModuleType
from typing import Any

from gossamer.mesh.base.pickling import adapt_cloudpickle
from gossamer.mesh.core.function_threads import as_runtime_error
from gossamer.mesh.extensions.tasks.journal.errors import Fatal, TookTooLong, Uncertain, UnfitValue
from gossamer.transport.runtime.worker_process import is_python
from gossamer.transport.system import step_program
from gossamer.transport.system.processes import ChildProcess

START_S = 300.0  # for the imports of the function's module, which may load a model; a guess
EXIT_S = 5.0  # for a killed process to disappear


class StepProcess:
    """The process for one try of the step ``name``. Call ``start``, then ``result``, and always ``close``."""

    def __init__(self, name: str, call: Callable[[], Any], *, is_once: bool) -> None:
        self._name = name
        self._is_once = is_once
        self._request, self._classes = pack(name, call)
        self._child: ChildProcess | None = None

    async def start(self) -> None:
        """Return when the process has loaded the function, and calls it."""
        if not is_python(sys.executable):
            raise Fatal(f"`process=True` cannot start {sys.executable!r}: set sys.executable to a Python interpreter")
        command = (sys.executable, "-P", "-u", str(Path(step_program.__file__)))
        pipe = asyncio.subprocess.PIPE
        # It does not get the terminal's Ctrl-C, so it can use the grace period of a stop.
        self._child = await ChildProcess.start(*command, stdin=pipe, stdout=pipe)
        process = self._child.process
        assert process.stdin is not None and process.stdout is not None
        process.stdin.write(pickle.dumps((sys.path, sys.argv, _module_places(), self._request)))
        try:
            async with asyncio.timeout(START_S):
                await process.stdout.readline()
        except TimeoutError:
            raise TookTooLong(
                f"the process of the step {self._name!r} did not import its function in {START_S:g} s: "
                'put what the module runs under `if __name__ == "__main__":`'
            ) from None

    async def result(self) -> Any:
        """Return what the function has returned, or raise its error."""
        assert self._child is not None
        process = self._child.process
        assert process.stdout is not None
        answer = await process.stdout.read()
        code = await process.wait()
        if code or not answer:
            raise self._error_for_exit(code)
        kind, value = self._unpickle(answer)
        if kind == "unfit":
            raise UnfitValue(f"the result of the step {self._name!r}", value)
        if kind == "raised":
            raise self._rebuild(*value)
        return value

    async def close(self) -> None:
        """Kill the process if it runs, and wait for its end, so that the next try does not run beside it."""
        if self._child is None:
            return
        process = self._child.process
        assert process.stdin is not None and process.stdout is not None
        process.stdin.close()
        self._child.end_by(SIGTERM)
        if process.returncode is None:
            with suppress(TimeoutError):
                async with asyncio.timeout(EXIT_S):
                    await process.stdout.read()
                    await process.wait()

    def _error_for_exit(self, code: int) -> Exception:
        signal = -code if code < 0 else code - step_program.SIGNALED
        how = f"was killed by signal {signal}" if 0 < signal <= 64 else f"exited with code {code}"
        if self._is_once:
            return Uncertain(self._name, f"Its process {how}")
        return RuntimeError(f"the process of the step {self._name!r} {how} before its function returned")

    def _unpickle(self, raw: bytes) -> Any:
        classes = self._classes

        class Unpickler(pickle.Unpickler):
            def persistent_load(self, index: int) -> type:
                return classes[index]

        return Unpickler(io.BytesIO(raw)).load()

    def _rebuild(
        self, whole: bytes, cls: type[BaseException], arguments: Any, attributes: dict[str, Any], trace: str
    ) -> Exception:
        error: BaseException
        try:
            error = self._unpickle(whole)
        except Exception:  # noqa: BLE001 - it was sent only in parts, or its class refuses its own pickle
            error = cls.__new__(cls, *arguments)
            object.__setattr__(error, "args", arguments)
            vars(error).update(attributes)
        if not isinstance(error, Exception):
            error = as_runtime_error(error)
        vars(error)["__notes__"] = [f"In the process of the step:\n{trace.rstrip()}"]
        return error


def pack(name: str, value: Any) -> tuple[bytes, list[type]]:
    """Return ``value`` as the process of the step ``name`` reads it, and the classes in it. Raises ``Fatal``."""
    import cloudpickle

    adapt_cloudpickle()
    classes: list[type] = []

    class Pickler(cloudpickle.Pickler):  # type: ignore[misc]
        def reducer_override(self, item: Any) -> Any:
            if isinstance(item, type):
                classes.append(item)
            return super().reducer_override(item)

    buffer = io.BytesIO()
    pickler = Pickler(buffer)
    try:
        pickler.dump(value)
        pickler.dump(list(classes))
    except Exception as error:
        raise Fatal(
            f"the step {name!r} cannot be sent to a process: {error}. With `process=True` its function can use neither "
            "`ctx` nor the node: pass plain values, and open connections inside it"
        ) from error
    return buffer.getvalue(), classes


def _module_places() -> dict[str, tuple[str | None, list[str] | None]]:
    """Return the file and the folders of each module that is in no package."""
    places = {}
    for name, module in list(sys.modules.items()):
        if "." in name or name in sys.stdlib_module_names or type(module) is not ModuleType:
            continue
        file = vars(module).get("__file__")
        folders = list(vars(module).get("__path__", ())) or None
        if file or folders:
            places[name] = (file, folders)
    return places
