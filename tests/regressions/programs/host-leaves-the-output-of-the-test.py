"""A host that redirects its output, as Celery does, must not swallow that of the test."""

import io
import sys

from gossamer.sim import World

stdout = sys.stdout
with World() as world:
    world.host("worker", lambda: setattr(sys, "stdout", io.StringIO()))
assert sys.stdout is stdout
