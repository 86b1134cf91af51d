"""Which agents may run a task. One that was submitted as a function prefers the agent of that function."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import TypeVar

from mesh.extensions.tasks.scheduling.queue import Kind

A = TypeVar("A")


class Candidates(Mapping[Kind, list[A]]):
    """The agents that take tasks now, by kind. A kind that none of them may run is missing.

    ``by_kind`` has the kinds without a preference. ``functions`` has the ``Capability.function`` of all versions that
    an agent offers.
    """

    def __init__(self, by_kind: dict[Kind, list[A]], functions: Mapping[A, set[str]]) -> None:
        self._by_kind = by_kind
        self._functions = functions

    def __getitem__(self, kind: Kind) -> list[A]:
        preference = kind.preference
        if preference is None:
            return self._by_kind[kind]
        preferred = self._by_kind.get(Kind(kind.namespace, kind.name, kind.version, preference.agent))
        if preferred:
            return preferred
        others = self._by_kind[Kind(kind.namespace, kind.name, kind.version, None)]
        # A deploy may have renamed the agent, or moved the function too. Neither must strand the task.
        return [agent for agent in others if preference.function in self._functions[agent]] or others

    def __iter__(self) -> Iterator[Kind]:
        return iter(self._by_kind)

    def __len__(self) -> int:
        return len(self._by_kind)
