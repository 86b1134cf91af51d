"""Looks up a task or capability name for the command line: its argument schema, or a suggestion if it is unknown."""

from collections.abc import Iterator
from typing import Any, Literal

from gossamer.mesh.cli.input.spelling import choices, nearest
from gossamer.mesh.extensions.agents.cli.schemas import Expected

type Kind = Literal["tasks", "capabilities"]

_OTHER: dict[Kind, tuple[Kind, str]] = {
    "tasks": ("capabilities", "this name is a capability: use `gossamer call`"),
    "capabilities": ("tasks", "this name is a task: use `gossamer task submit`"),
}


class Offers:
    """The tasks or the capabilities of one namespace. ``agents`` is the answer to the request "agents"."""

    def __init__(self, agents: list[dict[str, Any]], kind: Kind, namespace: str, agent: str | None = None) -> None:
        self._all, self._kind, self._namespace, self._agent = agents, kind, namespace, agent
        self._agents = [each for each in agents if each["namespace"] == namespace and agent in (None, each["name"])]

    @classmethod
    def ask(cls, client: Any, kind: Kind, namespace: str, agent: str | None = None) -> Offers:
        """Fetch the list of agents through ``client``."""
        return cls(client.ask("agents", all_versions=True), kind, namespace, agent)

    def of_agent(self, agent: str | None) -> Offers:
        """Return the offers of the agents with this name, or of all agents for None."""
        return Offers(self._all, self._kind, self._namespace, agent)

    def _offers(self) -> Iterator[tuple[str, dict[str, Any]]]:
        for agent in self._agents:
            if self._kind == "tasks":
                yield from ((each["name"], each) for each in agent["task_versions"])
            else:
                yield from agent[self._kind].items()

    def has(self, name: str, version: str | None = None) -> bool:
        return any(each == name and (not version or offer["version"] == version) for each, offer in self._offers())

    def expected(self, name: str, version: str | None) -> Expected:
        """The arguments that some function with this name and version takes."""
        named = (offer for each, offer in self._offers() if each == name)
        return Expected.of(*(offer["arguments"] for offer in named if not version or offer["version"] == version))

    def remedy(self, name: str) -> str:
        """Return a suggestion for a name that no agent offers."""
        other, text = _OTHER[self._kind]
        here = [each for each in self._all if each["namespace"] == self._namespace]
        if self._agent is not None and here and not self._agents:
            return choices(self._agent, sorted(each["name"] for each in here), "agents")
        if self.has(name):
            versions = sorted({offer["version"] or "none" for each, offer in self._offers() if each == name})
            return f"the available versions are: {', '.join(versions)}"
        if self._agent is not None and (others := sorted(each["name"] for each in here if name in each[self._kind])):
            return choices(self._agent, others, "agents that offer it")
        if any(name in each[other] for each in self._agents):
            return text
        namespaces = sorted({each["namespace"] for each in self._all} - {self._namespace})
        for namespace in namespaces:
            if Offers(self._all, self._kind, namespace).has(name):
                return f"another namespace has it: add --namespace {namespace}"
        if not here and (meant := nearest(self._namespace, namespaces)):
            return f"did you mean --namespace {meant}?"
        if names := sorted(each for each, _ in self._offers()):
            return choices(name, names, self._kind)
        return "start an agent that offers it: gossamer run FILE.py"
