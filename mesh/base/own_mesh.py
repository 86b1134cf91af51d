"""The name of the mesh that the pytest fixture ``own_mesh`` gives to the new nodes and clients of a test."""

import os
from dataclasses import replace

from mesh.base.simulated_process import SIMULATED
from mesh.transport.identity import Mesh

VARIABLE = "_GOSSAMER_OWN_MESH"  # in the environment, so that the test's child processes inherit it
PREFIX = "made-by-a-test-"


def own_mesh(env: object = None) -> str | None:
    """Return that name for a node or client with this ``env=``. A simulated one has none, so its seed repeats."""
    return os.environ.get(VARIABLE) if env is None and SIMULATED.get() is None else None


def default_name(stored: str | None, env: object) -> str | None:
    """Return the mesh of a node that names none. Outside of tests it is never a test's, so its directory is refused."""
    of_test = own_mesh(env)
    return stored if stored and (of_test or not stored.startswith(PREFIX)) else of_test


def kept_apart(mesh: Mesh, env: object) -> Mesh:
    """An existing directory keeps its name and its members' addresses in a test. So only a key keeps them out."""
    of_test = None if mesh.name.startswith(PREFIX) else own_mesh(env)
    return mesh if of_test is None else replace(mesh, proof_key=mesh.id + of_test.encode())
