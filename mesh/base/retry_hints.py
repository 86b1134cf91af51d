"""What an error means for a retry: that it is pointless, or that a rate limit has to end first.

``Fatal`` and ``RetryAfter`` belong to extensions, which the lower layers cannot import. And the error of a call keeps
its class, whatever the remote function has raised. So the hints are private attributes, and not base classes.
"""

from gossamer.mesh.base.error_texts import leaves
from gossamer.mesh.base.errors import HandlerFailed, MeshError

# The values of ``HandlerFailed._hint``. They are also error codes on the wire.
FATAL = "fatal"  # the handler raised ``Fatal``
NO_MODULE = "no-module"  # the handler raised ``ImportError``, so another machine may succeed
LATE = "late"  # the handler timed out


def hint_of(error: BaseException) -> str:
    """Return why a remote handler has failed, or "" for any other failure or error."""
    return error._hint if isinstance(error, HandlerFailed) else ""


def is_fatal(error: BaseException) -> bool:
    """Whether ``error``, or one in its group, is a ``Fatal`` or reports that of a remote handler."""
    return any(hasattr(type(part), "_is_gossamer_fatal") or hint_of(part) == FATAL for part in leaves(error))


def rate_limit_s(error: BaseException) -> float | None:
    """Return the pause of the shared ``RetryAfter`` that ``error`` is or reports. A group has its longest one."""
    pauses = (part._rate_limit_s for part in leaves(error) if isinstance(part, MeshError))
    return max((pause_s for pause_s in pauses if pause_s is not None), default=None)
