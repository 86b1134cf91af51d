"""Monotonic time that also counts while the machine is suspended."""

from functools import cache

from gossamer.transport import system
from gossamer.transport.base import MILLISECOND, Env


def uptime_ms(env: Env) -> int:
    """Return the uptime, including suspends. Only on a real machine does it differ from ``env.mono``."""
    if isinstance(env, _system_env()):
        return round(system.uptime_s() * 1000)
    return env.mono() // MILLISECOND


@cache
def _system_env() -> type[Env]:
    """Import the module at first use, and only once: each import takes longer than reading the clock."""
    from gossamer.transport.system_env import SystemEnv

    return SystemEnv
