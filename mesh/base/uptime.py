"""Monotonic time that also counts while the machine is suspended."""

from __future__ import annotations

from mesh.transport.base import MILLISECOND, Env


def uptime_ms(env: Env) -> int:
    """Return that time. Only on a real machine does it differ from ``env.mono``."""
    from mesh.transport.system import SystemEnv, uptime_s

    if isinstance(env, SystemEnv):
        return round(uptime_s() * 1000)
    return env.mono() // MILLISECOND
