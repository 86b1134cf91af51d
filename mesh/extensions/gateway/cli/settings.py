"""The settings ``gateway.…`` of a configuration."""

from gossamer.mesh.extensions.http.limits import REQUEST_BYTES_MAX, Limits

DEFAULTS = Limits(body_bytes_max=REQUEST_BYTES_MAX)
