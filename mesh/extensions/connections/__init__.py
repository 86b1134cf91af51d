"""What all adapters share: the choice of a driver, and the supervisor of its connection."""

from mesh.base.manifest import Manifest

MANIFEST = Manifest()
