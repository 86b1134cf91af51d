"""Installs and removes the node's background service. The node is stopped as late as possible, in case a step fails."""

import os
import shlex
import subprocess
from contextlib import suppress
from functools import partial
from pathlib import Path

from gossamer.mesh.base.setting_names import VARIABLE_PREFIX
from gossamer.mesh.cli.output.printer import complain
from gossamer.mesh.cli.process.service_plan import PROGRAM, Plan
from gossamer.mesh.control.errors import ControlError, NoNode
from gossamer.mesh.control.machine.connection import Client, is_running
from gossamer.mesh.control.machine.machine_node import record_service_node, service_folder, service_node
from gossamer.mesh.control.machine.remembered import recall, remember, write_private
from gossamer.transport.system import services
from gossamer.transport.system.files import remove
from gossamer.transport.system.services.base import HEADER, START_S, Installer, ServiceFailed


def this_installer() -> Installer:
    """Return the service installer for this operating system and user. Raises ``ControlError``."""
    try:
        Path.home()
    except RuntimeError:
        remedy = "set HOME. In a container, make `gossamer up` its command instead"
        raise ControlError("a service needs a home directory, and this user has none", remedy) from None
    return services.installer(service_folder())


def install(installer: Installer, plan: Plan) -> None:
    """Install and start the service. Raises ``ControlError``, whose text reports whether the node still runs."""
    previous = _installed_content(installer)
    previous_node = service_node()
    last_start = recall(plan.data).start
    _check_command(plan)
    try:
        installer.prepare()
    except ServiceFailed as failed:
        raise ControlError(f"no service was installed: {failed.text}", failed.remedy) from None
    try:
        _register(installer, installer.render(plan.service))
        _stop(plan.data)
        if previous_node is not None and not installer.stops_node:
            _stop(previous_node)
        installer.start(partial(is_running, plan.data))
    except (ServiceFailed, ControlError, OSError, KeyboardInterrupt) as failed:
        with suppress(OSError):
            remember(plan.data, start=last_start)  # the next install must not repeat options that have failed
        _roll_back(installer, previous, previous_node or plan.data)
        raise _failure(str(failed) or "interrupted", installer, plan) from None
    record_service_node(plan.data)
    if previous is not None and previous_node not in (None, plan.data.resolve()):
        complain(f"the node in {previous_node} is no longer a service", "each user can have only one service")


def uninstall(installer: Installer) -> bool:
    """Return whether there was a service. Raises ``ControlError``."""
    if _installed_content(installer) is None:
        return False
    try:
        installer.disable()
    except ServiceFailed as failed:
        raise ControlError(failed.text, f"to keep the service from starting again, delete {installer.file}") from None
    remove(installer.file)
    if not installer.stops_node and (data := service_node()) is not None:
        _stop(data)
    record_service_node(None)
    return True


def _installed_content(installer: Installer) -> str | None:
    try:
        content = installer.file.read_text("utf-8", errors="replace")
    except FileNotFoundError:
        return None
    if HEADER not in content:
        raise ControlError(f"{installer.file} was not written by this command", "stop that service, and move its file")
    return content.rstrip()


def _check_command(plan: Plan) -> None:
    """Let the command itself report a wrong option, or a program that cannot be imported."""
    verb, *rest = plan.arguments
    inherited = {name: value for name, value in os.environ.items() if not name.startswith(VARIABLE_PREFIX)}
    with suppress(subprocess.TimeoutExpired):
        code = subprocess.call(
            [*PROGRAM, verb, "--check", *rest],
            cwd=plan.service.folder,
            env={**inherited, **plan.service.environment},
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            timeout=START_S,
        )
        if code == 0:
            return
    raise ControlError("no service was installed, since its command would not start", f"correct it: {_typed(plan)}")


def _register(installer: Installer, content: str) -> None:
    installer.file.parent.mkdir(parents=True, exist_ok=True)
    write_private(installer.file, content)  # it may have a password
    installer.enable()


def _stop(data: Path) -> None:
    with suppress(NoNode), Client(data) as client:
        client.leave()


def _roll_back(installer: Installer, previous: str | None, data: Path) -> None:
    try:
        if previous is None:
            try:
                installer.disable()
            finally:
                remove(installer.file)
        else:
            _register(installer, previous)
            if not is_running(data):
                installer.start(partial(is_running, data))
    except (ServiceFailed, OSError) as failed:
        complain(f"while undoing the install: {failed}")


def _failure(cause: str, installer: Installer, plan: Plan) -> ControlError:
    text = f"the service was not installed: {cause}"
    if is_running(plan.data):
        return ControlError(f"{text}. The node runs as before", f"see the log: {installer.log}")
    return ControlError(f"{text}. The node is stopped", f"see the log ({installer.log}), or start it: {_typed(plan)}")


def _typed(plan: Plan) -> str:
    return shlex.join(["gossamer", *plan.arguments])
