"""The names that the MCP gateways of 0.2 gave to tools. Clients may have stored them."""

from __future__ import annotations

import hashlib
import re

HASH_CHARS = 6


def former_tool_name(function: str) -> str:
    """Return a tool's name in 0.2, which has dots and up to 71 characters."""
    stem = re.sub(r"[^A-Za-z0-9_.-]", "_", function)
    if stem == function:
        return stem
    return f"{stem}_{hashlib.sha256(function.encode()).hexdigest()[:HASH_CHARS]}"
