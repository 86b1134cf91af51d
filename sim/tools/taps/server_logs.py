"""Records what each ``Server`` writes to its log."""

from weakref import WeakKeyDictionary

from gossamer.sim.servers.supervisor.process import Supervisor
from gossamer.sim.tools.taps.output import COLOUR_CODE
from gossamer.sim.tools.taps.timeline import Timeline


def tap_server_logs(timeline: Timeline) -> None:
    """The lines from before the world's beginning appear at the server's start."""
    recorded: WeakKeyDictionary[Supervisor, int] = WeakKeyDictionary()  # bytes of each log

    def on_step(_: None, supervisor: Supervisor, **__: object) -> None:
        if not supervisor.launch.ports:
            return  # a setup, which only the first world of a process runs
        with (supervisor.scratch.path / "log").open("rb") as log:
            log.seek(recorded.get(supervisor, 0))
            for line in log:
                if line.endswith(b"\n"):
                    recorded[supervisor] = recorded.get(supervisor, 0) + len(line)
                    timeline.add(
                        "log", COLOUR_CODE.sub("", line.decode(errors="replace")).rstrip(), supervisor.launch.host
                    )

    timeline.after(Supervisor, "_settle", on_step)
