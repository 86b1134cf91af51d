"""The cluster manager that Dask sees: a scheduler and a node, both in the caller's process."""

import asyncio
import logging
import os
from collections.abc import Iterable, Sequence
from contextlib import ExitStack, closing
from functools import partial
from importlib.util import find_spec
from pathlib import Path
from typing import Any, NoReturn
from weakref import WeakSet

from distributed import Client, Security, SpecCluster

from gossamer.mesh.base.escaping import escape
from gossamer.mesh.base.pickling import adapt_cloudpickle
from gossamer.mesh.base.version import own_version
from gossamer.mesh.control.machine.secret_watch import CHANGED, SecretWatch
from gossamer.mesh.integrations.dask import internals, settings, sources
from gossamer.mesh.integrations.dask.acquittal import Acquittal
from gossamer.mesh.integrations.dask.certificate import new_credentials
from gossamer.mesh.integrations.dask.console import Console
from gossamer.mesh.integrations.dask.network import LOOPBACK
from gossamer.mesh.integrations.dask.options import check_names, package_names, worker_size
from gossamer.mesh.integrations.dask.packages import CALLER, list_packages
from gossamer.mesh.integrations.dask.protocol import Admission, Order
from gossamer.mesh.integrations.dask.reachability import Reachability
from gossamer.mesh.integrations.dask.recruiter import Recruiter
from gossamer.mesh.integrations.dask.reloads import Reloads
from gossamer.mesh.integrations.dask.waits import Waits
from gossamer.mesh.integrations.dask.workers import ClusterSecurity
from gossamer.mesh.node import Node

_INFO_SYNC_S = 3600  # by default, Dask sends the name and type of a cluster to its scheduler every second
_WAKE_S = 0.1  # for the calls that wait for a future to get its error
_NO_SCALING = "a MeshCluster uses all that its machines offer: to add one, run `gossamer run gossamer.dask` on it"
_STILL_OPEN = (
    "an earlier MeshCluster is still open in this process, and its workers use the same cores and memory. "
    "Call close() on a cluster before you create the next; in a notebook, a restart of the kernel closes all"
)

_open_clusters: WeakSet[MeshCluster] = WeakSet()


class MeshCluster(SpecCluster):
    """A Dask cluster on all members that run ``gossamer.dask``.

    Each member starts as many workers as fit into what it offers, by default one for each core.
    ``threads_per_worker`` and ``memory_limit`` give the size of a worker, as for ``LocalCluster``.

    An item runs only where the packages that it imports have the caller's versions, except those named in
    ``ignore_versions``.

    ``options`` are those of ``Node``. Without ``secret``, ``secret_file`` or ``invite``, ``paired`` defaults to True.
    The constructor returns when the workers run. It raises ``RuntimeError`` if no machine can work, and what ``Node``
    raises.

    As with Dask's own clusters, ``get_client()`` returns a ``distributed.Client``, ``wait_for_workers(count)`` waits
    for that many workers, and ``dashboard_link`` is the URL of the dashboard. Leaving a ``with`` block calls ``close``.

    Internal: ``adapt``, ``scale``.
    """

    _supports_scaling = False  # hides the controls of the notebook widget

    def __init__(
        self,
        *,
        threads_per_worker: int | None = None,
        memory_limit: str | float | None = "auto",
        ignore_versions: Iterable[str] = (),
        **options: Any,
    ) -> None:
        check_names(options)
        size = worker_size(threads_per_worker, memory_limit)
        ignored = package_names(ignore_versions)
        internals.check()
        adapt_cloudpickle()
        # These import the internals.
        from gossamer.mesh.integrations.dask.placement import PlacingScheduler
        from gossamer.mesh.integrations.dask.scheduler import SchedulerFromNode

        has_own_mesh = options.get("open") or any(
            options.get(name) is not None for name in ("secret", "secret_file", "invite")
        )
        options.setdefault("paired", not has_own_mesh)
        options.setdefault("keeper", False)
        options["extensions"] = [*options.get("extensions", ()), Recruiter]
        credentials = new_credentials()
        security = ClusterSecurity(**credentials.security_options())
        admission = Admission(credentials, settings.pack(), ignored)
        installed = list_packages(CALLER, ignored, sources.program_folder())
        archive, root = self._pack_sources()

        self._node_exit = ExitStack()
        with ExitStack() as on_failure:
            on_failure.callback(self._node_exit.close)
            console = self._node_exit.enter_context(closing(Console()))
            _register_joblib_backend(console)
            node = self._node_exit.enter_context(Node(**options))
            recruiter = node.run(Recruiter.of)
            order = node.run(lambda _: recruiter.prepare(admission, archive, size, console))
            placing = {
                "packages": installed,
                "reloads": Reloads(archive, root),
                "warn": console.warn,
                "recruited": lambda: recruiter.recruited,
            }
            super().__init__(
                scheduler={"cls": PlacingScheduler, "options": _scheduler_options(order, security, console) | placing},
                security=security,
                silence_logs=logging.WARNING,
                scheduler_sync_interval=_INFO_SYNC_S,
            )
            on_failure.callback(self.close)
            node.run(lambda live: self._close_with_secret(live, console))
            node.run(lambda _: recruiter.on_revocation(partial(self._abort_soon, console)))
            node.run(lambda _: recruiter.recruit(SchedulerFromNode(self.scheduler)))
            on_failure.pop_all()
        if _open_clusters:
            console.warn(_STILL_OPEN)
        _open_clusters.add(self)

    def _close_with_secret(self, node: Node, console: Console) -> None:
        """Workers with the old secret would stay connected to the scheduler if only the node stopped."""
        SecretWatch.of(node).on_change = partial(self._abort_soon, console, f"{CHANGED}; create a new cluster")

    def _pack_sources(self) -> tuple[bytes, Path]:
        """Return the archive, and the folder that its paths start from."""
        folder = sources.program_folder()
        return sources.pack(sources.modules_in(folder), folder), folder

    def _abort_soon(self, console: Console, reason: str) -> None:
        console.warn(reason)
        self.loop.add_callback(self._abort, RuntimeError(escape(reason)))

    async def _abort(self, error: RuntimeError) -> None:
        """Close the cluster from Dask's event loop, and fail the futures that wait with ``error``."""
        # A graceful close waits for the workers, so one of them could keep the scheduler open.
        for listener in self.scheduler.listeners:
            listener.stop()
        for stream in self.scheduler.stream_comms.values():
            stream.abort()
        clients = [client for client in Client._instances if client.cluster is self]
        for client in clients:
            for state in [*client.futures.values()]:
                state.set_error(error, None)
        await asyncio.sleep(_WAKE_S)
        for client in clients:
            # A client that closes cancels the futures that it knows, and that would replace their error.
            for key, state in [*client.futures.items()]:
                state.set_error(error, None)
                client.futures.pop(key, None)
        await self.close()

    def close(self, timeout: float | None = None) -> Any:
        """Leave the mesh and stop the scheduler. That ends all workers, with their running items."""
        _open_clusters.discard(self)
        try:
            self._node_exit.close()
        finally:
            closed = super().close(timeout)
        return closed  # ``Client.shutdown`` awaits this

    def scale(self, n: int = 0, memory: object = None, cores: object = None) -> Any:
        if n or memory or cores:
            raise NotImplementedError(_NO_SCALING)
        return super().scale(0)  # Dask calls this when it closes a cluster

    def adapt(self, *arguments: object, **options: object) -> NoReturn:
        raise NotImplementedError(_NO_SCALING)


class ClusterWithFolders(MeshCluster):
    """For commands: the modules of the absolute ``folders`` travel, with their paths from ``root``."""

    def __init__(self, folders: Sequence[Path]) -> None:
        self._folders = folders
        self.root = Path(os.path.commonpath([Path.cwd(), *folders]))
        super().__init__()

    def _pack_sources(self) -> tuple[bytes, Path]:
        files = (file for folder in self._folders for file in sources.modules_in(folder))
        return sources.pack(files, self.root), self.root


def _register_joblib_backend(console: Console) -> None:
    if find_spec("joblib") is None:
        return
    try:
        from gossamer.mesh.integrations.dask import joblib_backend
    except ImportError as error:  # the program may not use joblib, so it continues
        console.warn(
            f"gossamer {own_version()} does not support the installed joblib ({error}), so a joblib loop can fail "
            "or hang when a machine fails: upgrade gossamer, or install joblib 1.6"
        )
    else:
        joblib_backend.register()


def _scheduler_options(order: Order, security: Security, console: Console) -> dict[str, Any]:
    # The caller's own client uses the first address, so it stays connected while the machine is offline.
    hosts = [LOOPBACK] if order.host == LOOPBACK else [LOOPBACK, order.host]
    return {
        "protocol": "tls",
        "security": security,
        "host": hosts,
        "port": order.scheduler_port,
        "plugins": [Acquittal(), Reachability(console.warn), Waits(console.warn)],
        "dashboard": True,
        "dashboard_address": f"{LOOPBACK}:0",
    }
