"""The package ``transport`` as the wheel installs it: a second name for the modules of ``mesh.transport``."""

from mesh.compat.second_names import alias_transport
from mesh.transport import __all__ as __all__

alias_transport()
