"""The settings ``gateway.…`` of a configuration."""

from gossamer.mesh.extensions.http.limits import Limits

DEFAULTS = Limits()
