"""Types of the blocking API, for annotations: ``BlockingSpace`` is the ``Space`` of a ``with Node(…)`` block, and
likewise for ``BlockingTaskHandle``, ``BlockingCounter`` and the others. ``BlockingTaskContext`` is the context of a
task that is a plain ``def``."""

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from gossamer.mesh.blocking_types import *  # noqa: F403
else:

    def __getattr__(name):
        import gossamer
        from gossamer.mesh.core.blocking import blocking_class, is_loop_bound

        cls = getattr(gossamer, name.removeprefix("Blocking"), None) if name.startswith("Blocking") else None
        if not isinstance(cls, type) or not is_loop_bound(cls):
            raise AttributeError(f"module 'gossamer.blocking' has no attribute {name!r}")
        if name in ("BlockingTaskContext", "BlockingStepOptions"):  # they need no proxy
            return cls
        return blocking_class(cls)
