"""Reads and validates the TOML file of a crew: a group of agent processes that ``gossamer run`` supervises."""

import tomllib
from pathlib import Path
from typing import Annotated, Any, Literal, get_args, get_origin

import msgspec
from msgspec import Meta

from gossamer.mesh.cli.input.modules import file_of
from gossamer.mesh.cli.input.spelling import choices
from gossamer.mesh.cli.input.text_files import text_of
from gossamer.mesh.cli.output.printer import complain
from gossamer.mesh.control.errors import Misused
from gossamer.mesh.extensions.agents.records import check_word

_EXAMPLES = {
    "agents": '[agents.worker] and below it file = "worker.py"', "namespace": 'namespace = "shop"',
    "center": 'center = "NAME"', "file": 'file = "worker.py"', "count": "count = 2, from 1 to 256",
    "layer": "layer = 1", "gateway": "gateway = true", "config": 'config = { model = "small" }',
    "env": 'env = { PORT = "8080" }, with each value in quotes',
}  # fmt: skip


class Role(msgspec.Struct, forbid_unknown_fields=True):
    """One agent of the crew, in ``count`` processes."""

    file: str
    count: Annotated[int, Meta(ge=1, le=256)] = 1
    restart: Literal["on-failure", "always", "never"] = "on-failure"
    layer: int = 0
    gateway: bool = False
    config: dict[str, Any] = {}
    env: dict[str, str] = {}


class Crew(msgspec.Struct, forbid_unknown_fields=True):
    """The content of a crew's file.

    ``topology`` decides which agents may call each other. "mesh" allows all calls, and "star" only those to and from
    ``center``. "layers" allows calls within a layer and to adjacent ones. If the crew has gateways, calls between
    layers must go through them.
    """

    agents: Annotated[dict[str, Role], Meta(min_length=1)]
    namespace: str = "default"
    topology: Literal["mesh", "star", "layers"] = "mesh"
    center: str | None = None

    def callers(self, name: str) -> list[str] | None:
        """Return the agents that may call ``name``, or None for all."""
        if self.topology == "mesh":
            return None
        if self.topology == "star":
            return None if name == self.center else [self.center or ""]
        one, is_open = self.agents[name], not any(role.gateway for role in self.agents.values())
        return [
            other
            for other, role in self.agents.items()
            if role.layer == one.layer
            or (abs(role.layer - one.layer) == 1 and (is_open or role.gateway or one.gateway))
        ]


def node_names(name: str, role: Role) -> list[str]:
    """The name of the node in each process of an agent."""
    return [name] if role.count == 1 else [f"{name}-{number}" for number in range(1, role.count + 1)]


def read_crew(path: Path) -> Crew:
    """Read a crew's file. Raises ``Misused``, which names the location of the error."""
    try:
        table = tomllib.loads(text_of(path.read_bytes(), str(path)))
    except tomllib.TOMLDecodeError as wrong:
        raise Misused(f"{path}: {wrong}", "correct the TOML there; docs/guides/crews.md has an example") from None
    if isinstance(table.get("agents"), dict):
        for name, role in table["agents"].items():
            if not isinstance(role, dict):
                raise Misused(f"{path}: agents.{name} is not a table", f"write: {_EXAMPLES['agents']}")
            _convert(role, Role, f"{path}: agents.{name}.")
    crew = _convert(table, Crew, f"{path}: ")
    if crew.topology == "star" and crew.center not in crew.agents:
        remedy = f"write {_EXAMPLES['center']}; {choices(crew.center or '', crew.agents, 'agents')}"
        raise Misused(f"{path}: the center of a star must be one of its agents", remedy)
    _warn_of_unused_keys(crew, path)
    owners: dict[str, str] = {}
    for name, role in crew.agents.items():
        try:
            check_word("agent", name)
            check_word("namespace", crew.namespace)
        except ValueError as wrong:
            raise Misused(f"{path}: {wrong}", "choose another name") from None
        if file_of(Path(role.file), path.parent) is None:
            raise Misused(
                f"{path}: agents.{name}.file: there is no {role.file}",
                "give a Python file or a module; both are found from the folder of the crew's file",
            )
        for node in node_names(name, role):
            if owners.setdefault(node, name) != name:
                raise Misused(f"{path}: agents.{owners[node]} and agents.{name} both have a node {node}", "rename one")
    return crew


def _warn_of_unused_keys(crew: Crew, path: Path) -> None:
    """Warn of keys that look like restrictions, but have no effect in this topology."""
    if crew.center is not None and crew.topology != "star":
        complain(f"{path}: center has no effect with the topology {crew.topology}", 'write topology = "star"')
    if crew.topology != "layers" and any(role.layer or role.gateway for role in crew.agents.values()):
        text = f"{path}: layer and gateway have no effect with the topology {crew.topology}"
        complain(text, 'write topology = "layers"')


def _convert[S: msgspec.Struct](table: dict[str, Any], kind: type[S], place: str) -> S:
    """Convert a table key by key, so that an error has the key and its valid values."""
    fields = {each.name: each for each in msgspec.structs.fields(kind)}
    for key, value in table.items():
        if key not in fields:
            raise Misused(f"{place}{key} is not a setting", choices(key, fields, "settings"))
        try:
            msgspec.convert(value, wanted := fields[key].type)
        except msgspec.ValidationError as wrong:
            if get_origin(wanted) is Literal:
                remedy = choices(str(value), get_args(wanted), "valid values")
                raise Misused(f"{place}{key} cannot be {value!r:.80}", remedy) from None
            raise Misused(f"{place}{key}: {str(wrong).partition(' - at ')[0]}", f"write: {_EXAMPLES[key]}") from None
    for key, each in fields.items():
        if each.required and key not in table:
            raise Misused(f"{place}{key} is missing", f"write: {_EXAMPLES[key]}")
    return msgspec.convert(table, kind)
