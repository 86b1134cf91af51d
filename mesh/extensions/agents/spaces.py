"""The spaces that hold the directory of agents. The extension reads them before it imports the directory's code."""

from gossamer.mesh.core.extension import Context

SPACE = "mesh.providers"
PRIVATE_SPACE = "mesh.agents"  # in a private namespace, whose spaces cannot be dropped


def directory_spaces(root: Context) -> list[tuple[Context, str]]:
    """The spaces in which agents are listed."""
    return [(root, SPACE), *((inside, PRIVATE_SPACE) for inside in root.private.values())]
