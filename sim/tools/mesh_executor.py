"""Runs the seeds of a swarm on all paired machines, which get a copy of the scenario's code."""

import os
from collections.abc import Callable
from concurrent.futures import Future
from pathlib import Path
from typing import Any

from gossamer.mesh.base import extensions
from gossamer.sim.scenario import import_folders
from gossamer.sim.tools.dask_executor import DaskExecutor


def start_cluster(scenario_name: str) -> Any:
    """Return a ``MeshCluster`` whose workers have the modules that the scenario can import. Raises what that raises."""
    extensions.require("dask", "--dask mesh")
    file = scenario_name.partition("::")[0]
    folders = import_folders(Path(file)) if file.endswith(".py") else []
    return extensions.load("dask", "cluster:ClusterWithFolders")(folders)


class MeshExecutor(DaskExecutor):
    """Submits ``run_in_subprocess`` to workers whose working directory is a copy of the folder ``root``."""

    def __init__(self, client: Any, root: Path) -> None:
        super().__init__(client)
        self._working_folder = Path.cwd().relative_to(root).as_posix()

    def submit[T](self, work: Callable[..., T], /, *args: Any, **options: Any) -> Future[T]:
        (batch,) = args
        file, colons, wanted = batch.name.partition("::")
        if file.endswith(".py"):
            relative = Path(os.path.relpath(file)).as_posix()
            batch = batch._replace(name=f"{relative}{colons}{wanted}")
        return super().submit(work, batch, self._working_folder, **options)
