"""Decides which node ``gossamer service install`` means, and the command that starts it. This changes nothing."""

import os
import re
import sys
import unicodedata
from collections.abc import Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple

import click
from click.core import ParameterSource

from gossamer.mesh.base.adapter_errors import InvalidUrl
from gossamer.mesh.cli.config.command import current_configuration
from gossamer.mesh.cli.config.configuration import EXCLUDED
from gossamer.mesh.cli.config.given_options import given_options
from gossamer.mesh.cli.output.printer import complain
from gossamer.mesh.control.errors import ControlError, Misused, NoNode
from gossamer.mesh.control.machine.connection import Client, connect, is_running
from gossamer.mesh.control.machine.data_directories import (
    data_directories,
    state_folder,
    stopped_directory,
    used_directories,
)
from gossamer.mesh.control.machine.paired_mesh import find_machine_node, mesh_of, name_of
from gossamer.mesh.control.machine.remembered import Start, recall
from gossamer.mesh.core.stored_members import is_invited
from gossamer.transport.keyfile import KEY_FILE
from gossamer.transport.system.services.base import Service

# With -P, as in the script `gossamer`, a file in the working folder cannot shadow a module.
PROGRAM = (sys.executable, "-P", "-m", "gossamer")
INHERITED = re.compile(r"PATH|PYTHONPATH|GOSSAMER_\w+_PASSWORD|(?i:(https?|all|no)_proxy)")
INHERITED_PATHS = ("SSL_CERT_FILE", "SSL_CERT_DIR")  # a service has another working folder
REFUSED = {
    "pair_code": ("--pair", "pair first, with `gossamer up --pair CODE`"),
    "invite": ("--invite", "start the node once with the invitation; later starts do not need it"),
    "paired": ("--paired", "leave it out: the service is this machine's node itself"),
    "is_checked": ("--check", "use `gossamer service install --print`"),
}


class Plan(NamedTuple):
    """The node to install as a service, and its command. ``arguments`` follow the word gossamer."""

    name: str
    data: Path
    arguments: list[str]
    service: Service


class _GivenCommand(NamedTuple):
    """The command that the user has given after ``--``."""

    verb: list[str]  # up, or run and its file
    options: dict[str, list[str]]
    node: Path | None = None
    mesh: str | None = None


def plan_service(words: Sequence[str], node: Path | None, mesh: str | None) -> Plan:
    """Choose the node and the command of the service. Raises ``ControlError``, and click's errors for ``words``."""
    environment = dict(os.environ)
    typed = _read_words(words, environment) if words else _GivenCommand(["up"], {})
    data = _choose_node(typed.node or node, typed.mesh or mesh).absolute()
    last = recall(data).start or _unrecorded_start(data)
    if last.has_agents and not words:
        complain("the last start of this node ran agents, and this service runs none", "to run them, add: -- run FILE")
    repeated = _repeated_options(data, last, typed.options)
    _check_passwords(repeated)
    options = [*repeated, *(word for given in typed.options.values() for word in given)]
    separator = ["--"] if last.name.startswith("-") else []
    arguments = [*typed.verb, f"--data={data}", f"--mesh={mesh_of(data)}", *options, *separator, last.name]

    if words:
        folder = Path.cwd()
    elif any("://" in word for word in options) and Path(last.folder).is_dir():
        folder = Path(last.folder)  # a URL may have a relative path
    else:
        folder = data
    named = _password_variables(options)
    variables = {name: value for name, value in environment.items() if name in named or INHERITED.fullmatch(name)}
    for name in filter(environment.get, INHERITED_PATHS):
        variables[name] = os.pathsep.join(map(os.path.abspath, environment[name].split(os.pathsep)))
    # The user's commands look for the node in their state folder.
    variables |= {"XDG_STATE_HOME": str(state_folder().parent), "PYTHONUNBUFFERED": "1"}
    service = Service([*PROGRAM, *arguments], folder, variables)
    _check_characters(service)
    return Plan(name_of(data), data, arguments, service)


def without_proxy_passwords(service: Service) -> Service:
    """Return ``service`` for showing. The user may not know that a proxy variable has a password."""
    hidden = {
        name: re.sub(r"(^|(?<=://))(?!\w+://).*@", "***@", value, count=1)
        for name, value in service.environment.items()
        if name.lower().endswith("_proxy")
    }
    return replace(service, environment={**service.environment, **hidden})


def _read_words(words: Sequence[str], environment: dict[str, str]) -> _GivenCommand:
    root = click.get_current_context().find_root()
    assert isinstance(root.command, click.Group)
    verb, *rest = words
    command = root.command.get_command(root, verb) if verb in ("up", "run") else None
    if command is None:
        raise Misused(f"a service must run `up` or `run`, got {verb!r}", "write: gossamer service install -- run FILE")
    with command.make_context(verb, rest, parent=root) as ctx:
        configuration = current_configuration()
    assert configuration is not None
    for name, (flag, remedy) in REFUSED.items():
        if ctx.get_parameter_source(name) is ParameterSource.COMMANDLINE:
            raise Misused(f"a service cannot have {flag}", remedy)
    file = ctx.params.get("file")
    if file is not None and file.suffix == ".toml":
        raise Misused(
            "this service is one node, and a crew has several", "see the system unit in docs/operations/service.md"
        )
    try:
        options = given_options(ctx, configuration, environment)
    except InvalidUrl as wrong:
        raise Misused(wrong.reason, wrong.remedy) from None
    if ctx.params["merge"]:  # no configuration has it, so that the next install does not repeat it
        options["merge"] = ["--merge"]
    node = ctx.params["data"] or ctx.params["name"]
    mesh = None if ctx.get_parameter_source("mesh") is ParameterSource.DEFAULT else ctx.params["mesh"]
    return _GivenCommand([verb] if file is None else [verb, str(file)], options, node and Path(node), mesh)


def _choose_node(node: Path | None, mesh: str | None) -> Path:
    if node is not None:
        return _named_node(node, mesh)
    # The directories are enough to decide, and a node that has just started on a small machine may be slow.
    running = [
        data
        for data in data_directories()
        if is_running(data) and mesh in (None, mesh_of(data)) and recall(data).member_of is None
    ]
    paired = find_machine_node()
    are_all_local = not any(recall(data).secret_file or is_invited(data) for data in running)
    if paired is not None and mesh in (None, mesh_of(paired)) and (are_all_local or is_running(paired)):
        return paired
    found = running or used_directories(mesh)
    if len(found) > 1:
        names = ", ".join(map(name_of, found))
        raise NoNode(f"this machine has {len(found)} nodes: {names}", f"choose one: --data {found[0]}")
    if not found and "SUDO_USER" in os.environ:
        raise NoNode("no node has run as this user", "run the command without sudo")
    if not found:
        raise NoNode("no node has run here", "start one first: gossamer up --pair CODE, or --secret-file FILE")
    return found[0]


def _named_node(node: Path, mesh: str | None) -> Path:
    try:
        with connect(node, mesh) as client:
            data = client.data or node
    except NoNode as absent:
        data = stopped_directory(node, mesh, absent)
    if not (data / KEY_FILE).exists():
        raise NoNode(f"no node has run in {data}", "start it once with gossamer up")
    return data


def _unrecorded_start(data: Path) -> Start:
    """Reconstruct the last start of a node that did not record it, as when a program ran it."""
    complain(
        "the last start of this node has not recorded all its options",
        "if it needs any, such as --listen, give them: gossamer service install -- up OPTIONS",
    )
    options = {}
    if is_running(data):
        with Client(data) as client:
            known = client.ask("status") | client.ask("invite")
        if known["loopback_only"]:
            options["listen"] = [f"--listen={known['addresses'][0]}"]
        if not known.get("discovery", True):
            options["no_discovery"] = ["--no-discovery"]
        if known.get("open"):
            options["open"] = ["--open"]
    return Start(name_of(data), str(data), options)


def _repeated_options(data: Path, last: Start, typed: Mapping[str, list[str]]) -> list[str]:
    remembered = recall(data)
    options = dict(last.options)
    if not remembered.keeper:
        options["no_keeper"] = ["--no-keeper"]
    if remembered.machine:
        options["machine"] = [f"--machine={remembered.machine}"]
    for key in typed:
        for replaced in (key, *EXCLUDED.get(key, ())):
            options.pop(replaced, None)
    if "secret_file" in options and remembered.secret_file is None:
        raise ControlError(
            "the last start read its secret from a pipe, which a service cannot do",
            "save the secret in a file, and add: -- up --secret-file FILE",
        )
    if "config" not in options:
        # The directory remembers its latest secret. A service that named one would return to it after a change.
        options.pop("secret_file", None)
    return [word for words in options.values() for word in words]


def _password_variables(words: Sequence[str]) -> list[str]:
    return re.findall(r"[?&]password_env=(\w+)", " ".join(words))


def _check_passwords(words: Sequence[str]) -> None:
    for word in words:
        for variable in _password_variables([word]):
            if variable not in os.environ:
                raise ControlError(f"the password for {word} is not stored", f"set {variable}, and try again")


def _check_characters(service: Service) -> None:
    """Reject control characters and invalid UTF-8, which no system allows in a service file."""
    texts = {repr(word): word for word in (*service.command, str(service.folder))}
    for what, text in (texts | dict(service.environment)).items():
        if any(unicodedata.category(character) in ("Cc", "Cs") for character in text):
            raise Misused(f"{what} has a character that is not allowed in a service file", "rename or change it")
