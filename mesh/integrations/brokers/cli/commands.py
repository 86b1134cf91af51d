"""The command ``gossamer bridge``. Slow imports are deferred, so that help answers at once."""

from pathlib import Path
from typing import Any

import click
from click.core import ParameterSource

from gossamer.mesh.cli.commands.nodes import up
from gossamer.mesh.cli.config.command import MemberCommand, config_options
from gossamer.mesh.cli.input.options import PathName, command
from gossamer.mesh.cli.process.plugin import options_of
from gossamer.mesh.extensions.observe.cli.web import WebPlugin

AS_IN_UP = (
    "secret_file", "is_open", "listen", "advertise", "join", "no_discovery", "grace", "log_level", "log_format",
    "as_json", "invite", "consensus", "merge",
)  # fmt: skip


@command(cls=MemberCommand)
@click.argument("source")
@click.argument("target")
@config_options
@click.option(
    "--rejected", metavar="URL", default=None, envvar="GOSSAMER_REJECTED",
    help="Send messages that cannot be used to this queue, stream or topic. "
    "`source` uses the dead-letter exchange of a RabbitMQ queue.",
)  # fmt: skip
@click.option("--name", default=None, help="The bridge's member name.")
@click.option("--mesh", default=None, help="Name of the mesh.")
@click.option(
    "--data", type=PathName(), metavar="NODE", default=None, envvar="GOSSAMER_DATA",
    help="Name or data directory of the node, if several run here. With --join: a data directory for the bridge.",
)  # fmt: skip
@options_of([WebPlugin])
def bridge(source: str, target: str, rejected: str | None, data: Path | None, **options: Any) -> None:
    """Forward messages between a broker and the mesh, until Ctrl-C.

    One of SOURCE and TARGET is a URL of RabbitMQ, Kafka or Redis. The other is task:NAME, call:NAME or topic:PATTERN.

    \b
      gossamer bridge 'redis://localhost?stream=orders' task:order
      gossamer bridge 'kafka://k1,k2/clicks' 'call:count?batch=500'
      gossamer bridge 'topic:alerts.**' 'amqp://mq?exchange=alerts'

    The bridge is a member without a disk. It joins through the node that runs here, or as `gossamer up` does. It waits
    while the broker or the mesh is down, and exits with 1 and the cause if the route cannot continue.
    """
    from gossamer.mesh.cli.output.logs import show_logs
    from gossamer.mesh.integrations.brokers.cli.bridge import main

    show_logs(options.pop("log_level"), options.pop("log_format"))
    is_typed = click.get_current_context().get_parameter_source("data") is not ParameterSource.ENVIRONMENT
    main(source, target, rejected, data if is_typed or not options["join"] else None, **options)


bridge.params += [each for each in up.params if each.name in AS_IN_UP]
