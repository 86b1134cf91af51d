"""The real Mosquitto, a broker for MQTT, as the program of a host."""

from collections.abc import Mapping

from gossamer.sim.servers.server import settings_as_text
from gossamer.sim.servers.supervisor.any_server import Server

_DEFAULTS = {"allow_anonymous": "true", "persistence_location": "{data}/"}


class Mosquitto(Server):
    """A program for ``world.host`` that runs the installed ``mosquitto`` in virtual time, as ``Server`` does.

        world.host("broker", Mosquitto())  # mqtt://broker:1883

    It needs no login. ``settings`` are those of ``mosquitto.conf``. With Mosquitto's defaults, a restart loses all
    sessions and retained messages: pass ``{"persistence": True}`` if your production broker has that. It then saves
    them at a clean stop, and every ``autosave_interval`` seconds.
    """

    _HOW_TO_INSTALL = "install it with `apt install mosquitto`"

    def __init__(self, *, port: int = 1883, settings: Mapping[str, object] | None = None) -> None:
        chosen = _DEFAULTS | settings_as_text(settings, true="true", false="false")
        lines = [f"listener {port}", *(f"{name} {value}" for name, value in chosen.items())]
        files = {"mosquitto.conf": "\n".join(lines) + "\n"}
        super().__init__(["mosquitto", "-c", "{data}/mosquitto.conf"], port=port, files=files)
