"""The metrics of agents. Their labels are the names that this node's program has given."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Protocol

from gossamer.mesh.core.metrics import Histogram, Labels, Metrics, Series

if TYPE_CHECKING:
    from gossamer.mesh.extensions.agents.agent import Agent

AGENT = ("namespace", "agent")
CAPABILITY = (*AGENT, "capability")
RESPONSE_S = (
    0.0001,
    0.00025,
    0.0005,
    0.001,
    0.0025,
    0.005,
    0.01,
    0.025,
    0.05,
    0.1,
    0.25,
    0.5,
    1,
    2.5,
    5,
    10,
    30,
    60,
    300,
)


class CallMetrics:
    """The calls of one function of an agent."""

    def __init__(self) -> None:
        self.response_time = Histogram(RESPONSE_S)
        self.errors = self.refusals = 0

    def record(self, took_s: float, has_failed: bool) -> None:
        """Record the end of an accepted call."""
        self.response_time.observe(took_s)
        self.errors += has_failed


class AgentLoad(Protocol):
    """What the gauges read from the runner of an agent."""

    agent: Agent
    running: int  # calls in progress

    @property
    def is_available(self) -> bool:
        """Whether the agent accepts work."""


class AgentMetrics:
    """Declares the agent metrics of one node. ``runners`` returns the agents that run on this node."""

    def __init__(self, metrics: Metrics, runners: Callable[[], Iterable[AgentLoad]]) -> None:
        def by_agent(read: Callable[[AgentLoad], float]) -> Callable[[], dict[Labels, float]]:
            return lambda: {(each.agent.namespace, each.agent.name): read(each) for each in runners()}

        self.calls_made = metrics.counter("agent_calls_total", "Calls of agents that this node has made.")
        self.no_provider = self.providers_busy = 0
        metrics.computed(
            "counter",
            "agent_calls_unserved_total",
            "Calls of this node that no agent accepted: no_provider for `NoProvider`, providers_busy for "
            "`ProvidersBusy`.",
            ("reason",),
            lambda: {("no_provider",): self.no_provider, ("providers_busy",): self.providers_busy},
        )
        self.functions = Series(CallMetrics)
        metrics.computed(
            "histogram",
            "agent_response_time_seconds",
            "How long an agent on this node took to answer a call, or to end a stream.",
            CAPABILITY,
            self.functions.reader(lambda each: each.response_time),
        )
        metrics.computed(
            "counter",
            "agent_errors_total",
            "Calls that raised, had invalid arguments, or were cancelled before their answer, as after a timeout. "
            "Divide by the count of response times for the agent error rate.",
            CAPABILITY,
            self.functions.reader(lambda each: each.errors),
        )
        metrics.computed(
            "counter",
            "agent_refusals_total",
            "Calls that did not run, since the agent was full, not ready, or closed to the caller.",
            CAPABILITY,
            self.functions.reader(lambda each: each.refusals),
        )
        metrics.computed(
            "gauge",
            "agent_availability",
            "1 if an agent on this node accepts work. 0 while it warms up, fails a check, drains or is disconnected.",
            AGENT,
            by_agent(lambda runner: int(runner.is_available)),
        )
        metrics.computed(
            "gauge",
            "agent_slots_used",
            "Calls and tasks that an agent on this node is running.",
            AGENT,
            by_agent(lambda runner: runner.running),
        )
