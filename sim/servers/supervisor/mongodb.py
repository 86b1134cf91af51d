"""The real MongoDB as the program of a host."""

from collections.abc import Mapping

from gossamer.sim.servers.server import settings_as_text
from gossamer.sim.servers.supervisor.any_server import Server

# None of these concerns durability.
_OPTIONS = (
    "--dbpath={data}",
    "--nounixsocket",
    "--wiredTigerCacheSizeGB=0.25",
    "--initializerShuffleSeed=1",  # it would draw one from the processor, which the seed does not reach everywhere
)
_DEFAULTS = {"diagnosticDataCollectionEnabled": "false"}  # that reads /proc every second


class MongoDB(Server):
    """A program for ``world.host`` that runs the installed ``mongod`` in virtual time, as ``Server`` does.

        world.host("db", MongoDB())  # mongodb://db:27017

    It is empty in each world, and needs no login. ``settings`` are the server parameters of ``--setParameter``. With
    MongoDB's defaults, a kill can lose the writes of the last 100 ms, unless the client asks for ``journal=true``.
    It is a standalone server, and so has no transactions. The manual has a recipe for a replica set.
    """

    _HOW_TO_INSTALL = "install it with `conda install -c conda-forge mongodb`, or from mongodb.com"

    def __init__(self, *, port: int = 27017, settings: Mapping[str, object] | None = None) -> None:
        chosen = _DEFAULTS | settings_as_text(settings, true="true", false="false")
        parameters = [f"--setParameter={name}={value}" for name, value in chosen.items()]
        super().__init__(["mongod", f"--port={port}", *_OPTIONS, *parameters], port=port)
