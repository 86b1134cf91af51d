"""Public names, extensions and drivers are imported by name, which PyInstaller cannot follow.

The hook is for ``mesh.compat`` because our ``mesh`` always imports that, and a program's own ``mesh`` does not.
"""

from PyInstaller.utils.hooks import collect_data_files, collect_submodules, copy_metadata


def _runs_in_a_node(module: str) -> bool:
    """The suite for backends would bring pytest along, and a wheel has the second name of ``transport`` elsewhere."""
    return not module.startswith(("mesh.extensions.gateway.backends.suite", "mesh.compat.transport_front"))


hiddenimports = collect_submodules("mesh", filter=_runs_in_a_node)
datas = [
    *collect_data_files("mesh.extensions.observe"),  # the live page
    *copy_metadata("gossamer"),  # its version
]
