"""The extension that knows all connections of a node to brokers, registries and archives."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from typing import TYPE_CHECKING, Any, NoReturn

from gossamer.mesh.base.adapter_errors import AdapterError
from gossamer.mesh.core.extension import Context, Extension
from gossamer.mesh.core.metrics import Count, Labels, Series

if TYPE_CHECKING:
    from gossamer.mesh.base.urls.url import Url
    from gossamer.mesh.extensions.connections.supervisor import Supervisor


LABELS = ("kind", "url")


def _refuse_copy(url: Url) -> NoReturn:
    """Refuse a backup copy, which would consume the original's messages and overwrite its rows and address."""
    raise AdapterError("this node is a copy from a backup, and connects to no server", "Start it without this URL")


class AdaptersExtension(Extension):
    """Owns the connections. It opens before the extensions that use them, and closes them after all have closed."""

    def __init__(self) -> None:
        self._supervisors: list[Supervisor[Any]] = []
        self.describe_routes: Callable[[], list[dict[str, Any]]] = list  # set by the extension for brokers

    def open(self, context: Context) -> None:
        super().open(context)
        self._supervisors = []
        self._failures = Series(Count)
        context.metrics.computed(
            "gauge", "adapter_up", "1 if this broker, registry or archive works, else 0.", LABELS, self._read_up
        )
        context.metrics.computed(
            "counter",
            "adapter_failures_total",
            "Failed attempts to connect to a broker, registry or archive, or to use it.",
            LABELS,
            self._failures.reader(lambda each: each.value),
        )
        context.reports.status.append(self._status)
        context.reports.explain.append(self._explain)
        context.on_exit(self._close_all)

    @property
    def is_idle(self) -> bool:
        return True

    def supervise[T](
        self, kind: str, url: Url, create: Callable[[Url], AbstractAsyncContextManager[T]]
    ) -> Supervisor[T]:
        """A connection for this run of the node. Events, metrics, ``status`` and ``doctor`` show it until it is closed.

        ``create`` is usually ``Drivers.create``.
        """
        from gossamer.mesh.extensions.connections.supervisor import Supervisor

        if self.context.disk.is_copy:
            create = _refuse_copy
        failures = self._failures.of(kind, str(url))
        made = Supervisor(kind, url, create, emit=self.context.emit, rng=self.context.rng("adapters"), count=failures)
        self._supervisors = [*self._in_use(), made]
        return made

    def describe(self) -> list[dict[str, Any]]:
        """The state of each connection, and of the routes of all members."""
        return [*(each.describe() for each in self._in_use()), *self.describe_routes()]

    def _status(self) -> dict[str, Any]:
        adapters = self.describe()
        return {"adapters": adapters} if adapters else {}

    def _explain(self) -> list[dict[str, Any]]:
        return [{**adapter, "kind": "adapter", "adapter": adapter["kind"]} for adapter in self.describe()]

    def _in_use(self) -> list[Supervisor[Any]]:
        return [each for each in self._supervisors if not each.is_closed]

    def _read_up(self) -> dict[Labels, float]:
        up: dict[Labels, float] = {}
        for each in self._in_use():  # several routes may have the same URL
            labels = each.kind, str(each.url)
            up[labels] = min(up.get(labels, 1), int(each.state == "up"))
        return up

    async def _close_all(self) -> None:
        if supervisors := self._in_use():
            await asyncio.gather(*(each.aclose() for each in supervisors))
