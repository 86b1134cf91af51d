"""Keeps the real nodes of tests apart: a discovery tag for each run of pytest, and the fixture ``own_mesh``."""

from __future__ import annotations

import hashlib
import os
import sys
from dataclasses import replace
from typing import TYPE_CHECKING

from gossamer.mesh.base.simulated_process import SIMULATED

if TYPE_CHECKING:
    # Local commands import this module, and must not load the libraries for keys.
    from gossamer.transport.identity import Mesh

VARIABLE = "_GOSSAMER_OWN_MESH"  # in the environment, so that the test's child processes inherit it
PREFIX = "made-by-a-test-"
RUN_VARIABLE = "_GOSSAMER_TEST_RUN"  # the pytest plugin sets it to a random id


def pytest_run(env: object) -> str | None:
    """Return the id of the pytest run that this process belongs to, if any. A simulated node gets None."""
    if env is not None or SIMULATED.get() is not None:
        return None
    plugin = sys.modules.get("gossamer.pytest_plugin")
    return os.environ.get(RUN_VARIABLE) or getattr(plugin, "current_run", None)


def discovery_tag(mesh: Mesh, env: object) -> bytes:
    """Return the tag that a node announces and looks for. The nodes of a pytest run discover only each other.

    The handshake and the data directory do not depend on it, so a test can still reach an address that it names.
    """
    run = pytest_run(env)
    return mesh.tag if run is None else hashlib.blake2b(mesh.tag + run.encode(), digest_size=len(mesh.tag)).digest()


def own_mesh(env: object = None) -> str | None:
    """Return the test's random mesh name, if any. A simulated node gets None, so that its run stays repeatable."""
    return os.environ.get(VARIABLE) if env is None and SIMULATED.get() is None else None


def default_name(stored: str | None, env: object) -> str | None:
    """Return the mesh name for a node without ``mesh=``, given the name that its directory has ``stored``.

    Outside of tests, a name that a test has stored is ignored. The node then refuses that directory as another mesh's.
    """
    of_test = own_mesh(env)
    return stored if stored and (of_test or not stored.startswith(PREFIX)) else of_test


def kept_apart(mesh: Mesh, env: object) -> Mesh:
    """In a test, return ``mesh`` with a handshake key that only the test's nodes have.

    An existing directory keeps its mesh name and its members' addresses, so a random name cannot isolate its node.
    """
    of_test = None if mesh.name.startswith(PREFIX) else own_mesh(env)
    return mesh if of_test is None else replace(mesh, proof_key=mesh.id + of_test.encode())
