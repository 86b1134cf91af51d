"""``gossamer service``. Slow imports are deferred, so that help answers at once."""

from pathlib import Path

import click

from gossamer.mesh.cli.input.options import node_options
from gossamer.mesh.cli.output.printer import Output, complain


@click.group()
def service() -> None:
    """Run this machine's node in the background, also after a reboot."""


# Unknown options are those of `run` or `up`, which checks them. So a forgotten "--" does no harm.
@service.command(context_settings={"ignore_unknown_options": True})
@click.option("--print", "is_printed", is_flag=True, help="Only print the service file.")
@click.argument("words", nargs=-1, metavar="[-- run FILE ...]")
@node_options
def install(words: tuple[str, ...], is_printed: bool, data: Path | None, mesh: str | None, as_json: bool) -> None:
    """Stop the node, and start it as a service.

    The service has the node's last options, and uses this Python.

    After --, give `run FILE` for a node with agents, or `up`. Options there replace those of the last start. A user
    has one service, which a second install replaces.

    On Linux it is a user unit of systemd that starts at boot. On macOS and Windows it starts at login.
    """
    from gossamer.mesh.base.escaping import escape
    from gossamer.mesh.cli.process import service_install
    from gossamer.mesh.cli.process.service_plan import plan_service, without_proxy_passwords

    plan = plan_service(words, data, mesh)
    installer = service_install.this_installer()
    fields = {"name": plan.name, "data": str(plan.data), "file": str(installer.file)}
    out = Output(json=as_json)
    if is_printed:
        shown = without_proxy_passwords(plan.service)
        if shown != plan.service:
            complain("the user and password of the proxy are shown as ***", "an install writes the real ones")
        content = installer.render(shown)
        out.value({**fields, "content": content}, content)
        return
    service_install.install(installer, plan)
    out.value(fields, f"{escape(plan.name)} runs as a service, and starts at {installer.starts_at}")
    out.note(f"its log: {escape(installer.log)}")


@service.command()
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
def uninstall(as_json: bool) -> None:
    """Stop and remove the service. The node's data stays."""
    from gossamer.mesh.cli.process import service_install

    was_installed = service_install.uninstall(service_install.this_installer())
    text = "the service is stopped and removed; its data stays" if was_installed else "no service is installed"
    Output(json=as_json).value(was_installed, text)
