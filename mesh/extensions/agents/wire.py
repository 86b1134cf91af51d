"""The wire format of a call to an agent, and of its response."""

from typing import Annotated, Any

import msgspec
from msgspec import Meta

DRAIN = "mesh/drain"  # a request to a node: True lets its agents finish their calls, False lets them take calls again
LOAD = "mesh/load"  # a request to a node: the running calls and free slots of each function of its agents
STOPPING = "mesh/stopping"  # a request to a caller, which answers once it knows that the sender is stopping

OK, FULL, INVALID = 0, 1, 2  # FULL: nothing ran, ask another provider; INVALID: the arguments are wrong everywhere
SENT = 3  # like OK, but the result was too large for the answer, and the caller has received it already
RETRY_AFTER = 4  # the function has raised ``RetryAfter``, and the value is its seconds; only for ``Ask.is_in_step``


def handler_name(namespace: str, agent: str, function: str) -> str:
    """Return the name of the request handler for an agent's function."""
    return f"{namespace}/{agent}/{function}"


class Ask(msgspec.Struct, array_like=True, frozen=True):
    """The body of a call. ``is_external``: a client or a command makes it, and not the agents of the sender.

    ``transfer``: the number under which the caller takes large results. ``is_large``: the provider has to fetch
    the arguments under that number. See ``large_values``. For ``is_parts``, see ``Marked``.
    """

    arguments: Any
    conversation: Annotated[str, Meta(max_length=128)] = ""
    saved: Any = None
    observed: list[Any] = []
    interrupted: bool = False
    is_external: bool = False
    transfer: int = 0
    is_large: bool = False
    is_parts: bool | None = None
    acting_for: Annotated[str, Meta(max_length=256)] = ""  # the name of a client, or of the caller of a gateway
    is_in_step: bool = False
    is_in_job: bool = False  # ``call_each`` makes it
    knows_rate_limits: bool = False  # no provider reads it, but it keeps the later fields in their places
    is_starved: bool = False  # for this and the next, see ``reserved_slots``
    may_yield: bool = False
    wants_traceback: bool = False
    job: int = 0  # distinguishes the jobs of the sender; 0 outside of a job
    is_in_once: bool = False  # the function's default time limit then begins when the caller's has passed


class Answer(msgspec.Struct, array_like=True, frozen=True):
    """The result of a call: ``value`` is the return value, or an error message.

    ``running`` is the provider's current number of calls. ``saved`` is a list of one value if the function saved one. A
    stream's first item is an answer, and each further one is a list of ``code``, ``value`` and ``is_parts``. A list of
    None and the saved value may follow the last one. For ``is_parts``, see ``Marked``.
    """

    code: int
    value: Any = None
    running: int = 0
    saved: list[Any] | None = None
    is_parts: bool | None = None
    job_calls: int = 0  # with FULL: how many calls of jobs the agent has finished
    # With FULL or RETRY_AFTER, if a rate limit is the cause: the rest of its pause.
    rate_limit_s: Annotated[float, Meta(ge=0)] | None = None
    is_reserved: bool = False  # with FULL: the agent will keep a slot from a job for a starved caller


def as_body(message: Ask | Answer) -> list[Any]:
    return list(msgspec.structs.astuple(message))
