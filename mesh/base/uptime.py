"""Monotonic time that also counts while the machine is suspended."""

from __future__ import annotations

from functools import cache
from types import ModuleType

from mesh.transport.base import MILLISECOND, Env


def uptime_ms(env: Env) -> int:
    """Return that time. Only on a real machine does it differ from ``env.mono``."""
    system, system_env = _system()
    if isinstance(env, system_env):
        seconds: float = system.uptime_s()
        return round(seconds * 1000)
    return env.mono() // MILLISECOND


@cache
def _system() -> tuple[ModuleType, type[Env]]:
    """Import these at first use, and only once: each import takes longer than reading the clock."""
    from mesh.transport import system

    return system, system.SystemEnv
