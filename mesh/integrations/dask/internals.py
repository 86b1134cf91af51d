"""Checks the parts of Dask that gossamer uses, and that Dask does not promise to keep.

Dask's version has no upper bound. Without this check, a change there would show as a hang or as workers that close.
Machines have the caller's version, so the caller checks for all.
"""

import inspect
from dataclasses import fields, is_dataclass
from pkgutil import resolve_name

from gossamer.mesh.base.version import own_version
from gossamer.mesh.integrations.dask.protocol import dask_version

# The internal names of Dask that gossamer uses, each with the parameters or fields that it relies on.
USED: dict[str, tuple[str, ...]] = {
    # cluster.py
    "distributed.batched:BatchedSend.abort": (),
    "distributed.client:Client._instances": (),
    "distributed.client:FutureState.set_error": ("exception", "traceback"),
    # scheduler.py
    "distributed.protocol.pickle:dumps": ("buffer_callback",),
    "distributed.protocol.serialize:ToPickle": (),
    "distributed.scheduler:Scheduler.send_all": ("client_msgs", "worker_msgs"),
    "distributed.scheduler:Scheduler.worker_send": ("worker", "msg"),
    "distributed.scheduler:Scheduler.listen": ("allow_offload",),
    "distributed.scheduler:TaskState.run_spec": (),
    # placement.py and waits.py
    "distributed.scheduler:Scheduler.broadcast": ("msg",),
    "distributed.scheduler:Scheduler.is_rootish": ("ts",),
    "distributed.scheduler:Scheduler.report": ("msg", "client"),
    "distributed.scheduler:Scheduler.transitions": ("stimulus_id",),
    "distributed.scheduler:Scheduler.update_graph": ("client", "keys"),
    "distributed.scheduler:Scheduler.valid_workers": ("ts",),
    "distributed.scheduler:TaskState.host_restrictions": (),
    "distributed.scheduler:TaskState.loose_restrictions": (),
    "distributed.scheduler:TaskState.resource_restrictions": (),
    "distributed.scheduler:TaskState.worker_restrictions": (),
    # acquittal.py
    "distributed.scheduler:Scheduler.get_events": (),
    "distributed.scheduler:TaskState.suspicious": (),
    # workers.py
    "distributed.core:error_message": (),
    "distributed.nanny:Nanny.instantiate": (),
    "distributed.scheduler:Scheduler.handle_task_erred": ("key", "stimulus_id"),
    "distributed.system:MEMORY_LIMIT": (),
    "distributed.utils:set_thread_state": (),
    "distributed.versions:get_versions": (),
    "distributed.worker:error_message": (),
    "distributed.worker:Worker.batched_send": (),
    "distributed.worker:Worker.execute": ("key",),
    "distributed.worker:Worker.gather_dep": ("worker",),
    "distributed.worker_state_machine:ComputeTaskEvent": ("key", "run_id", "run_spec", "stimulus_id"),
    "distributed.worker_state_machine:GatherDepNetworkFailureEvent": (),
    "distributed.worker_state_machine:RescheduleEvent": ("key", "stimulus_id"),
    "distributed.worker_state_machine:RescheduleMsg": ("key", "stimulus_id"),
    "distributed.worker_state_machine:TaskErredMsg": ("key", "run_id", "stimulus_id", "thread", "startstops"),
    "distributed.worker_state_machine:TaskState": ("type",),
}


def check() -> None:
    """Raise ``RuntimeError`` if the installed Dask lacks anything in ``USED``."""
    for target, names in USED.items():
        try:
            found = resolve_name(target)
        except ImportError, AttributeError:
            raise RuntimeError(explain_missing(target)) from None
        if missing := names and sorted(set(names) - _names_of(found)):
            raise RuntimeError(explain_missing(f"{missing[0]!r} in {target}"))


def explain_missing(what: str) -> str:
    return (
        f"gossamer {own_version()} does not work with distributed {dask_version()}, which lacks {what}: "
        "upgrade gossamer, or install an older Dask on all machines"
    )


def _names_of(found: object) -> set[str]:
    if is_dataclass(found):
        return {field.name for field in fields(found)}
    return set(inspect.signature(found).parameters) if callable(found) else set()
