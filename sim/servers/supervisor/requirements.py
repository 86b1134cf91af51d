"""What the supervisor needs of the machine, and the advice for a machine that refuses it."""

import platform
from pathlib import Path

from gossamer.sim.base.errors import SimError
from gossamer.sim.servers.scratch import cached, compile_into

_NO_NAMESPACES, _NO_PTRACE = 121, 122  # values of ``enum failure``
_DOCKER = "--security-opt seccomp=unconfined --security-opt apparmor=unconfined --security-opt systempaths=unconfined"
_ADVICE = {
    _NO_NAMESPACES: f"""\
needs user namespaces and Linux 5.12, but this system refuses them ({{cause}}).
To allow them:
  Ubuntu 24.04, also on GitHub's runners: sudo sysctl -w kernel.apparmor_restrict_unprivileged_userns=0
  Docker: docker run {_DOCKER}
  other systems: sudo sysctl -w user.max_user_namespaces=15000
  Debian 10 and hardened kernels: sudo sysctl -w kernel.unprivileged_userns_clone=1""",
    _NO_PTRACE: f"""\
needs ptrace and seccomp, but this system refuses them ({{cause}}).
To allow them:
  with Yama: set kernel.yama.ptrace_scope to 1 in /etc/sysctl.d, and reboot, since 3 cannot be lowered
  Docker: docker run {_DOCKER}
  under strace -f, or a debugger that follows children: run the test without it""",
}


def supervisor_program(server: str) -> Path:
    """Compile the supervisor at its first use. Raises ``SimError`` with advice if this machine cannot."""
    if platform.machine() != "x86_64":
        raise SimError(
            f"{server} needs an x86-64 processor, but this is {platform.machine()}: run the test on such a machine. "
            "Postgres() and Redis() also run on ARM64"
        )
    source = Path(__file__).with_name("supervisor.c")
    try:  # "gnu2x" is C23, by the name that the GCC 13 of Ubuntu 24.04 knows too
        return cached("supervisor", compile_into, source, "supervisor", "-std=gnu2x") / "supervisor"
    except SimError as error:
        raise SimError(
            f"{server} needs GCC 12 or later: install it with `apt install gcc`, or set CC ({error})"
        ) from None


def refusal(server: str, exit_code: int, log: str) -> SimError:
    """Return the error for a supervisor that has exited by itself."""
    advice = _ADVICE.get(exit_code)
    if advice is None:
        return SimError(f"the supervisor of {server} has ended with status {exit_code}: {log}")
    return SimError(f"{server} {advice.format(cause=log)}")
