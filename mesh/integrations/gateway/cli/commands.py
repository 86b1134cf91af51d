"""``gossamer gateway``. Slow imports are deferred, so that help answers at once."""

from pathlib import Path
from typing import Any

import click

from gossamer.mesh.cli.config.command import MemberCommand, config_options
from gossamer.mesh.cli.input.options import PathName, client_of, command, invite_option, log_format_option, node_options
from gossamer.mesh.cli.process.plugin import options_of
from gossamer.mesh.extensions.consensus.cli.use import ConsensusPlugin
from gossamer.mesh.integrations.gateway.cli.plugin import GatewayPlugin


@command(cls=MemberCommand)
@config_options
@options_of([GatewayPlugin])
@click.option(
    "--secret-file", type=PathName(dir_okay=False), default=None, envvar="GOSSAMER_SECRET_FILE",
    help="File with the secret of the mesh, if it is not where the running node found it.",
)  # fmt: skip
@click.option("--merge", is_flag=True, help="Change the gateway's secret, after that of its node has changed.")
@invite_option
@options_of([ConsensusPlugin])
@log_format_option
@node_options
def gateway(
    secret_file: Path | None, log_format: str, data: Path | None, mesh: str | None, as_json: bool, **gateways: Any
) -> None:
    """Offer the agents of the mesh to A2A and MCP clients, in a process of its own, until Ctrl-C.

    It joins through the node that runs here, as a member with the name NODE-gateway. It continues when that node stops,
    and can be stopped and started without it.
    """
    from gossamer.mesh.cli.output.logs import show_logs
    from gossamer.mesh.control.errors import NoNode
    from gossamer.mesh.integrations.gateway.cli.member import last_invitation, main

    if log_format == "json":
        show_logs(None, log_format)
    try:
        with client_of(data, mesh) as client:
            invitation = {**client.ask("invite"), "data": client.data and str(client.data.resolve())}
    except NoNode:
        if (last := last_invitation(data, mesh)) is None:
            raise
        invitation = last
    main(invitation, secret_file, as_json=as_json, **gateways)
