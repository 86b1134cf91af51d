"""The settings that the supervisor in ``crew`` passes to each agent process, in environment variables."""

import json
import os
import tomllib
from dataclasses import asdict, dataclass, field
from typing import Any

AGENT_VARIABLE = "GOSSAMER_AGENT"
NODE_VARIABLE = "GOSSAMER_CREW"

_TIME = "$toml"  # marks the dates and times of TOML, which JSON lacks


@dataclass(frozen=True, slots=True)
class AgentSettings:
    """The settings of one agent in the crew's TOML file."""

    name: str
    namespace: str
    callers: list[str] | None
    config: dict[str, Any]

    def encode(self) -> str:
        return json.dumps(asdict(self), default=lambda time: {_TIME: time.isoformat()})

    @classmethod
    def decode(cls, text: str) -> AgentSettings:
        return cls(**json.loads(text, object_hook=_with_time))


def _with_time(fields: dict[str, Any]) -> Any:
    return tomllib.loads(f"time = {fields[_TIME]}")["time"] if fields.keys() == {_TIME} else fields


@dataclass(frozen=True, slots=True)
class NodeSettings:
    """Where a node finds the rest of its crew.

    ``folder`` has a data directory for each name in ``staying``, and for each in ``leaving``. The latter are left from
    a higher ``count``, and run only to hand over their data. ``name`` is that of this copy of the crew.
    ``awaited`` has the data directories of the nodes whose warm-ups the first node reports with its own.
    """

    folder: str
    staying: list[str]
    leaving: list[str]
    name: str | None = None
    awaited: list[str] = field(default_factory=list)

    def full_name(self, node: str) -> str:
        """Return what ``node`` is called in the mesh, where other machines may run the same crew."""
        return node if self.name is None else f"{self.name}-{node}"

    def encode(self) -> str:
        return json.dumps(asdict(self))

    @classmethod
    def take(cls) -> NodeSettings | None:
        """Return the settings of this process if it belongs to a crew. Its child processes do not inherit them."""
        text = os.environ.pop(NODE_VARIABLE, None)
        return None if text is None else cls(**json.loads(text))
