"""Errors of calls by capability and of quotas."""

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from datetime import UTC, timedelta

from gossamer.crdt.core.root_errors import TryAgain, UsageError
from gossamer.mesh.base import durations
from gossamer.mesh.base.errors import MeshError
from gossamer.transport.identity import NodeId
from gossamer.transport.system import wall_s


class RetryAfter(TryAgain):
    """Raise this in a step to set the pause before its next try to ``seconds``, as a `Retry-After` header asks.

    ``seconds`` may be the text of that header: a number or a date. Other text raises ``ValueError``.

    The try counts like any other that fails, and a ``once`` is not repeated. Outside of steps, it sets the pause before
    the task's next attempt. If a capability raises it, so does the ``call`` in a step, or in a capability that a step
    has called. Other callers get ``HandlerFailed``.

    ``shared=True`` reports a rate limit, which concerns all work of the function. During the pause, the function
    accepts no new call, task or durable message on this node, nor does the task function whose step has called it.
    ``call_each`` repeats the item. A durable message uses up one try.
    """

    shared: bool = False  # a stored error may lack the field

    def __init__(self, seconds: float | timedelta | str, *, shared: bool = False) -> None:
        if isinstance(seconds, str):
            seconds = _seconds_of_header(seconds)
        self.seconds = durations.seconds("the pause of RetryAfter", seconds)
        if shared:
            self.shared = True
            self._rate_limit_s = self.seconds
        super().__init__(f"try again in {self.seconds:g} s")


def _seconds_of_header(text: str) -> float:
    """Read the value of `Retry-After` (RFC 9110, section 10.2.3)."""
    from email.utils import parsedate_to_datetime  # here, since it would slow down each import of the package

    with suppress(ValueError):
        return float(text)
    try:
        moment = parsedate_to_datetime(text)
    except ValueError:
        raise ValueError(f"the pause of RetryAfter must be a number of seconds or a date, got {text!r:.80}") from None
    return moment.replace(tzinfo=moment.tzinfo or UTC).timestamp() - wall_s()


class NoProvider(TryAgain):
    """No known agent offers ``capability`` in ``namespace``, or none is named ``agent``. Nothing was sent."""

    def __init__(self, capability: str, namespace: str, agent: str | None = None) -> None:
        lacking = f"no agent offers {capability!r}" if agent is None else f"no agent is named {agent!r}"
        super().__init__(
            f"{lacking} in the namespace {namespace!r}; nothing was sent. `node.agents()` lists the known agents"
        )
        self.capability, self.namespace = capability, namespace


class ProvidersBusy(TryAgain):
    """Agents offer ``capability``, but none accepts a call now; ``reasons`` has a sentence for each. No handler ran."""

    def __init__(self, capability: str, reasons: Sequence[str]) -> None:
        super().__init__(
            f"no agent accepts a call of {capability!r} now: {'; '.join(reasons)}. No handler ran; retrying is safe"
        )
        self.capability, self.reasons = capability, tuple(reasons)


class UnexpectedResult(UsageError, TypeError):
    """A call or a task has completed, but its result does not have the type that was asked for.

    ``value`` is the result as plain values.
    """

    def __init__(self, source: str, wanted: str, why: str, value: object) -> None:
        super().__init__(
            f"{source} has completed, but its result does not fit `{wanted}`: {why:.1000}. "
            "Change `returns=` or the function's annotation; `value` of this error has the result"
        )
        self.value = value


class QuotaExceeded(TryAgain):
    """``wanted`` units of the quota ``name`` were requested, but this node has only ``free``. No unit was used.

    ``holders``: the units that other nodes hold, the largest holder first. They were asked, and had no free units or
    could not be reached.
    """

    def __init__(
        self, name: str, wanted: int, free: int, holders: Mapping[NodeId, int],
        named: Callable[[NodeId], str] = lambda node: node.short,
    ) -> None:  # fmt: skip
        rest = ", ".join(f"{named(node)} holds {units}" for node, units in holders.items()) or "no other node holds any"
        super().__init__(
            f"quota {name!r}: {wanted} units requested, {free} available on this node; {rest}. No unit was used"
        )
        self.name, self.wanted, self.free, self.holders = name, wanted, free, dict(holders)


class NotPrivate(MeshError):
    """``private=True`` was given, and this node does not know ``namespace`` as private. Nothing was sent."""

    def __init__(self, namespace: str) -> None:
        super().__init__(
            f"the namespace {namespace!r} is not private as far as this node knows, so it was not used. Run "
            f"`gossamer namespace private {namespace} --key FILE`, or let this node reach a member that has heard of it"
        )
        self.namespace = namespace
