"""Checks of HTTP requests that the gateways and the live page share: hosts, callers, limits, numbers and TLS."""

from gossamer.mesh.base.manifest import Manifest

MANIFEST = Manifest()
