"""The program of the nodes in ``test_archive_faults``. The mesh forgets its tasks at once."""

from gossamer import Agent
from tests.mesh.integrations.archive.archives import define

agent = define(Agent("worker"))
