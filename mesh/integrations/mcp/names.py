"""Gives each function a tool name that strict clients accept, and finds the function for a name."""

import hashlib
import re
from collections.abc import Container, Mapping
from itertools import count
from typing import NamedTuple

from gossamer.mesh.integrations.gateway.base.mesh_access import Offer

NAME_CHARS_MAX = 64
HASH_CHARS = 6
AGENTS_MAX = 8  # with one function, that each get a tool for it; a guess. More are a pool, and share one tool only
ANSWER = "answer_task"

_STRICT = re.compile(rf"[A-Za-z0-9_-]{{1,{NAME_CHARS_MAX}}}")


class Target(NamedTuple):
    """A function of any agent, or of the one with this name."""

    function: str
    agent: str = ""

    def __str__(self) -> str:
        return f"{self.agent}/{self.function}" if self.agent else self.function


class ToolNames:
    """The tools for ``offers``, by name. ``answer`` is the name of the tool that answers tasks.

    A name depends on its function alone, unless another tool has it. A function whose own name is valid always keeps
    that, also against the gateway's tool.
    """

    def __init__(self, offers: Mapping[str, Offer]) -> None:
        targets = [Target(name) for name in sorted(offers)]
        targets += [Target(name, agent) for name, offer in sorted(offers.items()) for agent in _with_own_tool(offer)]
        taken = {name for name in offers if _STRICT.fullmatch(name)}
        self._other_answer = _hashed(ANSWER, taken)
        self.answer = self._other_answer if ANSWER in taken else ANSWER
        taken.add(self._other_answer)
        self.tools: dict[str, Target] = {}
        for each in targets:
            name = str(each) if _STRICT.fullmatch(str(each)) else _hashed(str(each), taken)
            self.tools[name] = each
            taken.add(name)

    def find(self, name: str) -> Target | None:
        """The function of a tool."""
        return self.tools.get(name)

    def is_answer(self, name: str) -> bool:
        """Whether this names the answer tool. Its hashed name always does, since a name collision may have ended."""
        return name in (self.answer, self._other_answer)


def _with_own_tool(offer: Offer) -> list[str]:
    """The agents that get a tool of their own for a name. A hidden task has no other one."""
    several = offer.agents if (len(offer.agents) > 1 or offer.hidden) and len(offer.agents) <= AGENTS_MAX else ()
    return sorted({*several, *sorted(offer.hidden)[:AGENTS_MAX]})


def _hashed(name: str, taken: Container[str]) -> str:
    stem = re.sub(r"[^A-Za-z0-9_-]", "_", name)[: NAME_CHARS_MAX - HASH_CHARS - 1]
    names = (f"{stem}_{_hash(name + '/' * tries)}" for tries in count())
    return next(each for each in names if each not in taken)


def _hash(name: str) -> str:
    return hashlib.sha256(name.encode()).hexdigest()[:HASH_CHARS]
