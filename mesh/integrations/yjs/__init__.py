"""Yjs rooms: documents that browsers edit over y-websocket, and that a space stores. Start with ``rooms.py``."""

from gossamer.mesh.base.manifest import Manifest

MANIFEST = Manifest(
    needs=("http",),
    entry_points={"up": "cli.plugin:YjsPlugin", "settings": "limits:DEFAULTS"},
)
