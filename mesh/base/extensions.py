"""Finds the installed extensions, and loads their code by name.

The core imports extensions only through this module, so it still works if some of their folders are absent.
"""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING, Any

from gossamer.mesh.base.manifest import Manifest

# The folders whose manifests are read. Put each after those that it ``needs``, or it counts as not installed.
# A name here does not make a node open the extension. ``Node._EXTENSIONS`` in ``mesh/node.py`` does that.
NAMES = (
    "audit",
    "connections",
    "http",
    "storage",
    "blobs",
    "records",
    "agents",
    "folders",
    "quotas",
    "consensus",
    "tasks",
    "namespaces",
    "archive",
    "backup",
    "registries",
    "gateway",
    "a2a",
    "mcp",
    "yjs",
    "dask",
    "exec",
    "observe",
    "brokers",
    "demo",
)
# These are in ``mesh/integrations``, and the others in ``mesh/extensions``.
INTEGRATIONS = frozenset({"a2a", "archive", "brokers", "dask", "gateway", "mcp", "registries", "yjs"})
PACKAGES = {name: f"gossamer.mesh.{'integrations' if name in INTEGRATIONS else 'extensions'}.{name}" for name in NAMES}
_PARENTS = ("gossamer.mesh.extensions.", "gossamer.mesh.integrations.", "gossamer.sim.extensions.")


def _read_manifests() -> dict[str, Manifest]:
    installed: dict[str, Manifest] = {}
    for name, package in PACKAGES.items():
        try:
            # A deleted folder in which only ``__pycache__`` is left can still be imported, and has no manifest.
            manifest = getattr(import_module(package), "MANIFEST", None)
        except ModuleNotFoundError as missing:
            if missing.name not in (package, package.rpartition(".")[0]):
                raise
            continue
        if manifest is not None and all(needed in installed for needed in manifest.needs):
            installed[name] = manifest
    return installed


INSTALLED = _read_manifests()
MANIFESTS = tuple(INSTALLED.values())


def require(name: str, what: str) -> None:
    """Raise ``MissingExtra`` unless the extension ``name`` is installed. ``what`` is the call that needs it."""
    if name not in INSTALLED:
        from gossamer.mesh.base.adapter_errors import MissingExtra

        raise MissingExtra(
            f"{what} needs the extension {name!r}, but its folder is missing, or that of one which it needs",
            "Install the complete gossamer package",
        )


def is_module_installed(module: str) -> bool:
    """False if ``module`` belongs to an extension that is not installed."""
    return not module.startswith(_PARENTS) or module.split(".")[3] in INSTALLED


def require_module(module: str, what: str) -> None:
    """As ``require``, for the extension that ``module`` belongs to, if any."""
    if not is_module_installed(module):
        require(module.split(".")[3], what)


def load(name: str, target: str) -> Any:
    """Import and return ``target``, which is "module:name" relative to the folder of the extension ``name``."""
    module, _, attribute = target.partition(":")
    return getattr(import_module(f"{PACKAGES[name]}.{module}"), attribute)


def entry_points(group: str) -> dict[str, str]:
    """The target that each installed extension declares for ``group``, by the name of the extension."""
    return {
        name: manifest.entry_points[group] for name, manifest in INSTALLED.items() if group in manifest.entry_points
    }


# ``NodeConfig`` has a field for each of these groups of settings, and type checkers have to know its class.
if TYPE_CHECKING:
    from gossamer.mesh.extensions.agents.config import ScoreWeights as ScoreWeights
    from gossamer.mesh.extensions.audit.config import AuditConfig as AuditConfig
    from gossamer.mesh.integrations.archive.config import ArchiveConfig as ArchiveConfig
else:
    _OWNERS = {"ScoreWeights": "agents", "ArchiveConfig": "archive", "AuditConfig": "audit"}

    def __getattr__(group):
        """Return the class of a group of settings, or an empty dataclass if its extension is not installed."""
        if group not in _OWNERS:
            raise AttributeError(f"module {__name__!r} has no attribute {group!r}")
        if _OWNERS[group] in INSTALLED:
            return load(_OWNERS[group], f"config:{group}")
        from dataclasses import make_dataclass

        empty = make_dataclass(group, fields=(), frozen=True)
        empty.__module__ = __name__  # where pickle finds it again
        return globals().setdefault(group, empty)
