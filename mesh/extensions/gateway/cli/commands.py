"""Commands for programs outside of the mesh. Slow imports are deferred, so that help answers at once."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any, TypeVar

import click

from mesh.cli.config.command import MemberCommand, config_options
from mesh.cli.input.options import (
    PathName,
    ServerOption,
    client_of,
    command,
    invite_option,
    log_format_option,
    node_options,
)
from mesh.extensions.consensus.cli.use import consensus_option

F = TypeVar("F", bound=Callable[..., Any])


def gateway_options(function: F) -> F:
    """Add the options for the addresses of gateways, and for the authentication of their clients."""
    detail = partial(click.option, cls=ServerOption, servers=("a2a", "mcp"))
    for option in (
        detail(
            "--proxy", "proxies", metavar="NETWORK", multiple=True,
            help="Trust the X-Forwarded headers of this IP address or network, besides loopback. May be repeated.",
        ),
        detail(
            "--public-url", metavar="URL", default=None,
            help="Where clients reach the gateways through a proxy, such as https://example.com/team.",
        ),
        detail(
            "--host", "hosts", metavar="NAME", multiple=True,
            help="A further host name that gateways without tokens accept. May be repeated.",
        ),
        detail("--no-auth", is_flag=True, help="Let in all who reach a gateway at another address."),
        detail(
            "--client-ca", type=PathName(dir_okay=False), default=None,
            help="Who may call at gateways: all with a certificate that one of these authorities has signed.",
        ),
        detail(
            "--tls-key", type=PathName(dir_okay=False), default=None,
            help="Its private key, if that is in another file.",
        ),
        detail(
            "--tls-cert", type=PathName(dir_okay=False), default=None,
            help="Answer at gateways over TLS, with this certificate (PEM).",
        ),
        detail(
            "--tokens", type=PathName(dir_okay=False), default=None, envvar="GOSSAMER_TOKENS",
            help="Who may call at gateways: a file with a token a line.",
        ),
        detail(
            "--oidc", metavar="URL", default=None,
            help="Who may call at gateways: all with a token of this OpenID Connect provider.",
        ),
        detail(
            "--audience", default="gossamer", show_default=True, help="For whom tokens of that provider have to be."
        ),
        click.option("--mcp", metavar="HOST:PORT", default=None, help="Offer all agents to MCP clients there."),
        click.option("--a2a", metavar="HOST:PORT", default=None, help="Offer all agents to A2A clients there."),
    ):  # fmt: skip
        function = option(function)
    return function


@command(cls=MemberCommand)
@config_options
@gateway_options
@click.option(
    "--secret-file", type=PathName(dir_okay=False), default=None, envvar="GOSSAMER_SECRET_FILE",
    help="File with the secret of the mesh, if it is not where the running node found it.",
)  # fmt: skip
@invite_option
@consensus_option
@log_format_option
@node_options
def gateway(
    secret_file: Path | None, log_format: str, data: Path | None, mesh: str | None, as_json: bool, **gateways: Any
) -> None:
    """Offer the agents of the mesh to A2A and MCP clients, in a process of its own, until Ctrl-C.

    It joins through the node that runs here, as a member with the name NODE-gateway. It goes on when that node stops,
    and can be stopped and started without it.
    """
    from mesh.cli.output.logs import show_logs
    from mesh.control.errors import NoNode
    from mesh.extensions.gateway.cli.member import last_invitation, main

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


@command()
@click.option("--namespace", default="default", show_default=True, help="Of which agents.")
@click.option("--mesh", default=None, help="Only a node of this mesh.")
@click.option(
    "--data", type=PathName(), metavar="NODE", default=None, envvar="GOSSAMER_DATA",
    help="Which node, where several run: its name or its data directory.",
)  # fmt: skip
def mcp(namespace: str, data: Path | None, mesh: str | None) -> None:
    """Offer the agents of the mesh as tools, on standard input and output.

    For editors and assistants that speak MCP: give them `gossamer mcp` as the command of a server.
    """
    import asyncio

    from mesh.extensions.gateway.cli.endpoints import serve_stdio

    with client_of(data, mesh) as client:
        folder = client.data
    asyncio.run(serve_stdio(folder, namespace))
