"""The top-level package ``transport`` in the wheel: an alias for the modules of ``mesh.transport``."""

from mesh.compat.second_names import alias_transport
from mesh.transport import __all__ as __all__

alias_transport()
