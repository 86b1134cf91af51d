"""The subprocess that runs one try of a task's step with ``process=True``. It imports only what the step needs.

It reads a request from its standard input. It answers with an empty line when it has loaded the function, and then
with the outcome. See ``step_process`` for the other end.
"""

import importlib.util
import inspect
import io
import os
import pickle
import signal
import sys
import threading
import traceback
from collections.abc import Callable
from contextlib import suppress
from importlib.machinery import ModuleSpec
from typing import Any

SIGNALED = 128  # is added to the number of a signal to give an exit code, as shells do


class ModuleFinder:
    """Finds modules where the node has found them, also those that it has loaded by the path of their file."""

    def __init__(self, places: dict[str, tuple[str | None, list[str] | None]]) -> None:
        self._places = places

    def find_spec(self, name: str, path: object = None, target: object = None) -> ModuleSpec | None:
        if name not in self._places:
            return None
        file, folders = self._places[name]
        if file is not None:
            return importlib.util.spec_from_file_location(name, file)
        spec = ModuleSpec(name, None, is_package=True)
        spec.submodule_search_locations = folders
        return spec


def pickled(value: Any, classes: list[type]) -> bytes:
    """Pickle ``value``. The ``classes`` came with the request and may be copies, so they go back as their index."""
    indexes = {id(cls): index for index, cls in enumerate(classes)}

    class Pickler(pickle.Pickler):
        def persistent_id(self, item: Any) -> int | None:
            return indexes.get(id(item))

    buffer = io.BytesIO()
    Pickler(buffer).dump(value)
    return buffer.getvalue()


def pickled_error(error: BaseException, classes: list[type]) -> bytes:
    """Pickle the class, arguments and attributes of ``error`` separately, as far as each can be pickled.

    Unpickling a whole exception calls its ``__init__`` with its ``args``, which many classes do not accept. So the
    whole is included only if its class has its own ``__reduce__``.
    """

    def can_pickle(value: Any) -> bool:
        with suppress(Exception):
            return bool(pickled(value, classes))
        return False

    cls = next(filter(can_pickle, type(error).__mro__))
    arguments = error.args if can_pickle(error.args) else (str(error),)
    attributes = {name: value for name, value in vars(error).items() if can_pickle(value)}
    has_own_form = type(error).__reduce__ is not BaseException.__reduce__ and can_pickle(error)
    whole = pickled(error, classes) if has_own_form else b""
    trace = "".join(traceback.format_exception(error))
    return pickled(("raised", (whole, cls, arguments, attributes, trace)), classes)


def outcome_of(request: bytes, on_loaded: Callable[[], object]) -> bytes:
    """Run the pickled call. Return its outcome: "returned", "raised", or "unfit" if the result cannot be pickled."""
    classes: list[type] = []
    try:
        try:
            unpickler = pickle.Unpickler(io.BytesIO(request))
            call = unpickler.load()
            classes = unpickler.load()
        finally:
            on_loaded()
        value = call()
        if inspect.iscoroutine(value):
            import asyncio

            value = asyncio.run(value)
    except BaseException as error:  # noqa: BLE001 - it is the step's outcome
        return pickled_error(error, classes)
    try:
        return pickled(("returned", value), classes)
    except Exception as error:  # noqa: BLE001 - pickling runs code of the application
        return pickled(("unfit", str(error)), classes)


def on_end_of_input(action: Callable[[], object]) -> None:
    """Call ``action`` when the node's process has ended, however that happened."""
    lifeline = os.dup(0)

    def watch() -> None:
        os.read(lifeline, 1)
        action()

    threading.Thread(target=watch, daemon=True).start()


if sys.platform != "win32":

    def fork_worker() -> None:
        """Fork, and return only in the child, which runs the step.

        The parent kills the child at SIGTERM, or when the node has ended. A thread in the child could not do that,
        since a step may hold the interpreter lock for ever.
        """
        signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTERM})
        worker = os.fork()
        # Both set the group, since either may run first.
        with suppress(OSError):
            os.setpgid(worker, worker)
        if not worker:
            signal.pthread_sigmask(signal.SIG_SETMASK, ())
            return

        def kill(*_: object) -> None:
            # The group has the programs that the step has started too.
            with suppress(OSError):
                os.killpg(worker, signal.SIGKILL)

        on_end_of_input(kill)
        signal.signal(signal.SIGTERM, kill)
        signal.pthread_sigmask(signal.SIG_SETMASK, ())
        _, status = os.waitpid(worker, 0)
        kill()
        code = os.waitstatus_to_exitcode(status)
        os._exit(code if code >= 0 else SIGNALED - code)


def main() -> None:
    sys.path[:], sys.argv[:], places, request = pickle.load(sys.stdin.buffer)
    sys.meta_path.append(ModuleFinder(places))
    if sys.platform != "win32":  # there the job object of the node kills this process
        fork_worker()
    # What the step prints or reads must not mix with the messages.
    answers = os.fdopen(os.dup(1), "wb")
    os.dup2(2, 1)
    os.dup2(os.open(os.devnull, os.O_RDONLY), 0)
    if sys.platform == "win32":  # only a stream that was opened for a console bypasses its code page
        sys.stdout = sys.stderr

    def answer(message: bytes) -> None:
        answers.write(message)
        answers.flush()

    answer(outcome_of(request, lambda: answer(b"\n")))
    # Threads that the step has left must not keep the process alive.
    os._exit(0)


if __name__ == "__main__":
    main()
