"""Code that the adapters for brokers, registries and archives share: driver lookup, and connection supervision."""

from gossamer.mesh.base.manifest import Manifest

MANIFEST = Manifest()
