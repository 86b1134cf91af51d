"""Code that the adapters for brokers, registries and archives share: driver lookup, and connection supervision."""

from mesh.base.manifest import Manifest

MANIFEST = Manifest()
