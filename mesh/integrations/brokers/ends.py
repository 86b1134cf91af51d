"""Parses and validates a route's source and target: one is in a broker, and one in the mesh. This does no I/O."""

from collections.abc import Callable
from copy import copy
from dataclasses import dataclass, replace

from gossamer.mesh.base.urls.url import Url, is_url
from gossamer.mesh.extensions.agents.records import check_word
from gossamer.mesh.extensions.connections.drivers import Drivers
from gossamer.mesh.integrations.brokers.broker import Broker
from gossamer.mesh.integrations.brokers.via import digest
from gossamer.mesh.messaging.topics.pattern import Pattern

__all__ = ["register_broker"]

DRIVERS = Drivers[Broker](
    "broker",
    {
        "amqp": "gossamer.mesh.integrations.brokers.rabbitmq:RabbitBroker[rabbitmq]",
        "kafka": "gossamer.mesh.integrations.brokers.kafka:KafkaBroker[kafka]",
        "redis": "gossamer.mesh.integrations.brokers.redis:create[redis]",
    },
)
PLACE_OPTIONS = ("stream", "channel", "queue", "exchange")  # they select the queue, stream or channel on a server
BATCH_MAX = 10_000
PARALLEL_MAX = 1000
TASKS_PARALLEL = 64  # enough for the keepers to commit them in groups
TOPIC_BATCH = 256  # messages that are acknowledged together
CALL_S = 300.0  # as the default limit of a function
RETRIES = 3
SOURCE = "source"  # as a dead-letter target: the source has its own

_USUAL_PORTS = {"amqp": (5671, 5672), "kafka": (9092,), "redis": (6379,)}
_USUAL_PATHS = {"amqp": "/", "redis": "0"}
_LOOPBACK = {"127.0.0.1": "localhost", "::1": "localhost"}
_OPTIONS = {"task": ("namespace",), "call": ("namespace", "batch", "parallel", "timeout", "retries")}


def register_broker(scheme: str, driver: Callable[[Url], Broker]) -> None:
    """Let routes of this process use ``driver``, a subclass of ``Broker``, for URLs that begin with ``scheme``."""
    DRIVERS.register(scheme, driver)


@dataclass(frozen=True, slots=True)
class MeshEnd:
    """A task, a capability or topics. ``batch``: the most records in one delivery; with ``is_list`` a function gets
    them as a list. ``parallel``: deliveries at the same time, for each partition."""

    kind: str
    name: str
    namespace: str = "default"
    batch: int = 1
    is_list: bool = False
    parallel: int = 1
    timeout_s: float = CALL_S
    retries: int = RETRIES

    def __str__(self) -> str:
        return f"{self.kind}:{self.name}" + ("" if self.namespace == "default" else f"?namespace={self.namespace}")


@dataclass(frozen=True, slots=True)
class BrokerEnd:
    """A queue, stream, topic or channel of a broker."""

    url: Url
    create: Callable[[Url], Broker]
    is_durable: bool

    @property
    def hop(self) -> str:
        """Its id in the ``via`` header: equal for its read and write URLs, with or without explicit defaults."""
        url = self.url
        usual = _USUAL_PORTS.get(url.scheme, ())
        hosts = {(_LOOPBACK.get(host, host), None if port in usual else port) for host, port in url.hosts}
        path = url.path or _USUAL_PATHS.get(url.scheme, "")
        if url.scheme == "redis" and "channel" in url.options:
            path = ""  # all databases have the same channels
        elif url.scheme == "redis":
            path = url.options.get("db") or url.options.get("virtual_host") or path.removesuffix("/")
        place = url.scheme, sorted(map(str, hosts)), path, [url.options.get(each) for each in PLACE_OPTIONS]
        return digest(repr(place).encode())

    def __str__(self) -> str:
        return str(self.url)


@dataclass(frozen=True, slots=True)
class Ends:
    """The source and the target of a route.

    ``is_inbound``: messages go from the broker into the mesh. ``rejected``: where dead letters go, unless the route
    ``rejects_at_source``.
    """

    broker: BrokerEnd
    mesh: MeshEnd
    is_inbound: bool
    rejected: BrokerEnd | None
    rejects_at_source: bool = False

    @classmethod
    def parse(cls, source: str | Broker, target: str | Broker, rejected: str | Broker | None = None) -> Ends:
        """Parse both ends of a route. Raises ``ValueError``, which may be ``InvalidUrl``, and ``MissingExtra``."""
        is_inbound = _is_broker(source, "source")
        if is_inbound == _is_broker(target, "target"):
            raise ValueError(
                "a route must have one end in a broker and one in the mesh: give a URL, and task:, call: or topic:"
            )
        outer = source if is_inbound else target
        inner = target if is_inbound else source
        mesh = _mesh_end(str(inner), is_target=is_inbound)
        broker, rejected_in_url = _broker_end(outer)
        if (rejected := rejected_in_url if rejected is None else rejected) is None:
            return cls(broker, mesh, is_inbound, None)
        if rejected == SOURCE:
            if not (is_inbound and broker.create(broker.url).can_reject):
                raise ValueError("this source has no dead letters of its own: give the URL of a dead-letter queue")
            return cls(broker, mesh, is_inbound, None, rejects_at_source=True)
        if not isinstance(rejected, Broker) and not is_url(rejected):
            raise ValueError("dead letters must go to a broker: give a URL such as redis://HOST?stream=rejected")
        dead, _ = _broker_end(rejected)
        if dead.hop == broker.hop:
            raise ValueError(f"dead letters cannot go to {broker}, which the route itself uses: name another queue")
        return cls(broker, mesh, is_inbound, dead)

    def __str__(self) -> str:
        return f"{self.broker} -> {self.mesh}" if self.is_inbound else f"{self.mesh} -> {self.broker}"


def _is_broker(end: str | Broker, what: str) -> bool:
    if not isinstance(end, str | Broker):
        raise TypeError(f"the {what} of a route must be a str or a Broker, not {type(end).__name__}")
    if isinstance(end, str) and end.startswith(("task:", "call:", "topic:")):
        return False
    if isinstance(end, str) and not is_url(end):  # it is not quoted, since it may have a password
        raise ValueError(f"the {what} of a route must be a URL, task:NAME, call:NAME or topic:PATTERN")
    return True


def _broker_end(given: str | Broker) -> tuple[BrokerEnd, str | None]:
    """The end, and the option ``rejected`` of its URL."""
    if isinstance(given, Broker):
        url = Url(type(given).__name__.lower().removesuffix("broker") or "broker", path=given.name)
        return BrokerEnd(url, lambda _: copy(given), given.is_durable), None
    url = Url.parse(given)
    options = dict(url.options)
    rejected = options.pop("rejected", None)
    url = replace(url, options=dict(sorted(options.items())))
    return BrokerEnd(url, DRIVERS.create, DRIVERS.create(url).is_durable), rejected


def _mesh_end(text: str, *, is_target: bool) -> MeshEnd:
    kind, _, name = text.partition(":")
    if kind == "topic":
        return MeshEnd(kind, Pattern(name).text, batch=TOPIC_BATCH)
    if kind == "task" and not is_target:
        raise ValueError("a task cannot be the source of a route: use call:NAME, and call that from a step of the task")
    name, _, query = name.partition("?")
    url = Url.parse(f"{kind}://?{query}")
    known = _OPTIONS[kind if is_target else "task"]
    if unknown := [each for each in url.options if each not in known]:
        raise ValueError(f"{kind}:{name} has no option {unknown[0]!r} in this route: it takes {', '.join(known)}")
    return MeshEnd(
        kind,
        check_word("task" if kind == "task" else "function", name),
        check_word("namespace", url.options.get("namespace", "default")),
        batch=url.integer("batch", 1, least=1, most=BATCH_MAX),
        is_list="batch" in url.options,
        parallel=url.integer("parallel", TASKS_PARALLEL if kind == "task" else 1, least=1, most=PARALLEL_MAX),
        timeout_s=url.number("timeout", CALL_S, least=0.001),
        retries=url.integer("retries", RETRIES),
    )
