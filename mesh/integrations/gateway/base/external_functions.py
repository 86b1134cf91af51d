"""Wraps the tools of external servers, which JSON schemas describe, as capabilities of an agent."""

import hashlib
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable, Mapping
from typing import Any

from gossamer.mesh.extensions.agents.agent import Agent, Function
from gossamer.mesh.extensions.agents.call import Call
from gossamer.mesh.extensions.agents.parameters import Parameters
from gossamer.mesh.extensions.agents.records import DESCRIPTION_CHARS_MAX, WORD_CHARS_MAX, Capability

TIMEOUT_S = 86400.0  # only a last bound: the caller's timeout ends a call


class Described(Parameters):
    """Parameters that are given as JSON schemas. The external program checks the arguments."""

    __slots__ = ()

    def __init__(self, schema: dict[str, Any], result: dict[str, Any]) -> None:
        self.schema = schema
        self.result = result

    def read(self, arguments: Any, call: Call) -> dict[str, Any]:
        return {"arguments": {} if arguments is None else arguments, "call": call}


def add_function(
    agent: Agent, name: str, run: Callable[[Any, Call], Awaitable[Any]], *, description: str = "",
    schema: dict[str, Any] | None = None, result: dict[str, Any] | None = None, tags: tuple[str, ...] = (),
    idempotent: bool = False, title: str = "", hints: Mapping[str, bool] | None = None,
) -> str:  # fmt: skip
    """Add ``run`` to ``agent`` as the capability ``name``. Returns the name under which it is offered.

    ``run`` receives the arguments as the caller has given them: by name, or as one value.
    """
    word = as_word(name)
    parameters = Described(schema or {}, result or {})

    async def call(arguments: Any, call: Call) -> Any:
        return await run(arguments, call)

    offer = Capability(
        word, tags=tuple(each[:WORD_CHARS_MAX] for each in tags if each)[:64], idempotent=idempotent,
        description=description[:DESCRIPTION_CHARS_MAX], arguments=parameters.schema, result=parameters.result,
        title=title, hints=dict(hints or {}), takes_call=agent.type == "a2a", is_imported=True,
    )  # fmt: skip
    agent.functions[word] = Function(word, call, parameters, TIMEOUT_S, None, offer)
    return word


def as_word(name: str) -> str:
    """Convert ``name`` to a valid agent or capability name. A long one is truncated, and ends in part of its hash."""
    word = "".join(each if each.isprintable() and each != "/" else "." for each in name) or "agent"
    return word if len(word) <= WORD_CHARS_MAX else _with_hash(word, name)


def as_words(names: Iterable[str]) -> dict[str, str]:
    """Like ``as_word`` for each name. One that would become the same as another ends in part of its hash."""
    words = {name: as_word(name) for name in names}
    uses = Counter(words.values())
    return {name: word if word == name or uses[word] == 1 else _with_hash(word, name) for name, word in words.items()}


def _with_hash(word: str, name: str) -> str:
    return f"{word[: WORD_CHARS_MAX - 7]}-{hashlib.sha256(name.encode()).hexdigest()[:6]}"
