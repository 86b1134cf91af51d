"""Commands that run agents and call them. Slow imports are deferred, so that help answers at once."""

import os
from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any

import click

from gossamer.mesh.base.extensions import load, require
from gossamer.mesh.cli.commands.dangers import ask_dangerous, dry_run_option
from gossamer.mesh.cli.commands.nodes import FURTHER_SECTIONS, MAIN_SECTION, read_options, up
from gossamer.mesh.cli.config.command import MemberCommand, current_configuration
from gossamer.mesh.cli.input.options import PathName, client_of, command, node_options
from gossamer.mesh.cli.output.printer import Output, complain
from gossamer.mesh.extensions.agents.cli.files import read_input, value_parameters

_reload_option = click.Option(
    ["--reload", "is_reloaded"], is_flag=True, help="For development: restart when a Python file changes."
)
_folder_option = click.Option(
    ["--folder", "pushed_folder"], metavar="NAME", help="Run FILE from this pushed folder, and restart at each push."
)


@command(
    cls=MemberCommand,
    params=[click.Argument(["file"], type=PathName()), *up.params, _reload_option, _folder_option],
    sections=(MAIN_SECTION, ("The program", ("--reload", "--folder")), *FURTHER_SECTIONS),
)
def run(file: Path, is_reloaded: bool, pushed_folder: str | None, is_checked: bool, **options: Any) -> int:
    """Run a node with the agents that FILE defines, or all agents of a crew (CREW.toml), until Ctrl-C.

    FILE is a Python file (shop/worker.py) or a module (shop.worker). It takes the options of `gossamer up`. Run the
    same file on several machines to have several providers: calls are spread over them, and continue when one fails.

    For a crew, --data is the folder that has the data directories of all its nodes. They listen at the port of
    --listen and the following ones, and the same holds for a port in --advertise. NAME is put before their names,
    so that several machines can run one crew.

    A file in a package is imported as a module of that package. Modules beside the file and in the current folder can
    be imported too, but installed ones come first.

    Reloading watches up to 20,000 files in the current folder, or in the file's package if that is elsewhere. After a
    syntax error or a crash it waits for the next change.

    With --folder, FILE is a path inside what `gossamer folder push` has sent. Every member that has the secret, or with
    invitations every administrator, can then run code on this machine. If a version fails to start, the previous one
    continues. On a paired machine it runs as the machine's node if that is stopped, and otherwise as with --paired.
    If it has only run beside that node, it stays a further member.
    """
    import asyncio

    from gossamer.mesh.cli.output.logs import show_logs

    show_logs(options["log_level"], options["log_format"])  # also for what the program logs while it is imported
    if options["pair_code"] is not None and (is_reloaded or pushed_folder is not None or file.suffix == ".toml"):
        raise click.UsageError(
            "a pairing code is valid for one start of one node. Pair with `gossamer up --pair CODE` first, and then "
            "use --paired"
        )
    names = [str(file)] if options["name"] is None else [str(file), options["name"]]
    if pushed_folder is not None:
        if is_reloaded:
            raise click.UsageError("--folder restarts at each push, so it cannot be combined with --reload")
        require("folders", "gossamer run --folder")
        arguments = ["run", *_as_typed(options), f"--folder={pushed_folder}", "--", *names]
        return int(load("folders", "cli.supervisor:run")(file, pushed_folder, options, arguments, is_checked))
    if file.suffix == ".toml":
        if click.get_current_context().get_parameter_source("name") is click.core.ParameterSource.ENVIRONMENT:
            options["name"] = None  # the crew's file names its nodes
        for only in ("a2a", "mcp"):
            if options.get(only) is not None:
                raise click.UsageError(
                    f"--{only} is for a single node, and a crew has several: leave it out, and run "
                    f"`gossamer gateway --{only} {options[only]}` beside the crew"
                )
        if options["invite"]:
            _check_crew_invitation(options["invite"])
        if options.get("member") is not None:
            raise click.UsageError("--member is for a single node. Each node of a crew restores the member of its name")
        if is_checked:
            raise click.UsageError("--check is for a single node. Check the crew's options with `gossamer up --check`")
    if is_reloaded and not is_checked:
        from gossamer.mesh.extensions.agents.cli.reload import SourceSupervisor

        arguments = ["run", *_as_typed(options), "--set=reload=false", "--", *names]
        return asyncio.run(SourceSupervisor(file, arguments, options["grace"]).run())
    if file.suffix == ".toml":
        from gossamer.mesh.extensions.agents.cli.crew import run as run_crew

        grace_s, data, listen = options.pop("grace"), options.pop("data"), options.pop("listen")
        if click.get_current_context().get_parameter_source("grace") is click.core.ParameterSource.DEFAULT:
            grace_s = None
        advertise, folder = options.pop("advertise"), data and data.absolute()
        if options["paired"]:
            folder = _folder_of_paired_crew(folder, options)
        asyncio.run(
            run_crew(file, _as_typed(options), grace_s, options["mesh"], folder, listen, advertise, options["name"])
        )
        return 0
    _run_node(file, options, is_checked)
    return 0


def _folder_of_paired_crew(folder: Path | None, given: dict[str, Any]) -> Path:
    """Return the parent of the crew's data directories. Rejects options that would fail each node at each restart."""
    from gossamer.mesh.control.machine.paired_mesh import paired_mesh

    if given["secret_file"] or given["invite"] or given["is_open"]:
        raise click.UsageError("--paired cannot be combined with --secret-file, --invite or --open")
    paired = paired_mesh(None if given["mesh"] == "default" else given["mesh"])
    for directory in folder.glob("*/") if folder else ():
        paired.check_directory(directory)
    return folder or paired.members_folder


def _run_node(file: Path, given: dict[str, Any], is_checked: bool) -> None:
    from dataclasses import replace

    from gossamer.mesh.extensions.agents.cli.crew_settings import NodeSettings
    from gossamer.mesh.extensions.agents.cli.program import agents_in

    crew = NodeSettings.take()
    is_leaving = crew is not None and given["name"] in crew.leaving
    agents = () if is_leaving else agents_in(file)
    options = replace(read_options(**given), agents=agents)
    if is_checked:
        from gossamer.mesh.cli.process.check import check

        check(options)
        return
    from gossamer.mesh.cli.process.up import main

    if crew is None:
        main(options)
        return
    from gossamer.mesh.extensions.agents.cli import crew_hand_over, crew_joining

    work = crew_hand_over.run if is_leaving else crew_joining.run
    main(replace(options, name_prefix=crew.full_name("")), partial(work, crew))


def _check_crew_invitation(given: str) -> None:
    from gossamer.mesh.cli.input.key_files import read_invite

    is_folder = os.path.isdir(os.path.expanduser(given))  # noqa: PTH111, PTH112 - any text, any length
    if not is_folder and not read_invite(given).is_for_replicas:
        raise click.UsageError(
            "each node of a crew needs an invitation: give --invite one for replicas, or a folder with NAME.invite"
        )


def _as_typed(options: dict[str, Any]) -> list[str]:
    """The options of ``up`` that were given, as words for another process. Those from the environment stay there,
    and the passwords of URLs move there."""
    from gossamer.mesh.base.adapter_errors import InvalidUrl
    from gossamer.mesh.base.urls.url import without_passwords
    from gossamer.mesh.control.errors import Misused

    context = click.get_current_context()
    configuration = current_configuration()
    typed = configuration.as_arguments() if configuration else []
    for each in up.params:
        name = each.name or ""
        is_given = context.get_parameter_source(name) is click.core.ParameterSource.COMMANDLINE
        if isinstance(each, click.Option) and is_given and name in options:
            values = options[name] if isinstance(options[name], tuple) else [options[name]]
            flags = each.secondary_opts if options[name] is False and each.secondary_opts else each.opts
            typed += [flags[0] if each.is_flag else f"{each.opts[0]}={one}" for one in values]
    try:
        return [without_passwords(each, os.environ) for each in typed]
    except InvalidUrl as wrong:
        raise Misused(wrong.reason, wrong.remedy) from None


@command()
@click.option("--capability", default=None, help="Only agents that offer this capability.")
@click.option("--type", "kind", default=None, help="Only agents of this type.")
@click.option("--tag", default=None, help="Only agents with this tag.")
@click.option("--namespace", default=None, help="Only agents in this namespace.")
@node_options
def agents(
    capability: str | None, kind: str | None, tag: str | None, namespace: str | None, data: Path | None,
    mesh: str | None, as_json: bool,
) -> None:  # fmt: skip
    """List the agents of all nodes, their capabilities and their tasks.

    The version is that of the capabilities, followed by that of the folder if the node runs one.
    """
    with client_of(data, mesh) as client:
        rows = client.ask("agents", capability=capability, type=kind, tag=tag, namespace=namespace)
    shown = [
        {**row, "node": row["node"]["name"], "capabilities": ", ".join(row["capabilities"]),
         "tasks": ", ".join(row["tasks"]), "version": _version_of(row),
         "callers": "all" if row["callers"] is None else ", ".join(row["callers"]),
         "state": row["state"] if row["ready"] or row["state"] != "active" else "not ready"}
        for row in rows
    ]  # fmt: skip
    problem = ("problem",) if any(row["problem"] for row in rows) else ()
    Output(json=as_json).table(
        shown, ("name", "node", "state", "callers", "capabilities", "tasks", "version", *problem), full=rows
    )


def _version_of(agent: dict[str, Any]) -> str:
    """One version if all functions of an agent agree, else that of each. Tasks count only if it has no capability."""
    from gossamer.mesh.extensions.agents.records import version_label

    versions = {name: offer["version"] for name, offer in (agent["capabilities"] or agent["tasks"]).items()}
    if len(set(versions.values())) > 1:
        text = ", ".join(f"{name} {version}" for name, version in versions.items())
    else:
        text = next(iter(versions.values()), "")
    return version_label(text, agent["folder_version"]).strip()


@command()
@click.argument("action", type=click.Choice(("ls",)), default="ls")
@click.option("--namespace", "-n", default="default", show_default=True, help="Namespace of the agents.")
@node_options
def pool(action: str, namespace: str, data: Path | None, mesh: str | None, as_json: bool) -> None:
    """List the capabilities of all agents: how many offer each, their load and their versions."""
    with client_of(data, mesh) as client:
        rows = client.ask("pools", namespace=namespace)
    shown = [{**row, "versions": _versions_in_pool(row["versions"])} for row in rows]
    Output(json=as_json).table(shown, ("capability", "size", "ready", "running", "free", "versions"), full=rows)


def _versions_in_pool(nodes: dict[str, list[str]]) -> str:
    """Format the versions of a pool. The nodes are named only if their versions differ."""
    if len(nodes) == 1:
        return next(iter(nodes))
    return "; ".join(f"{version} on {', '.join(sorted(names))}" for version, names in sorted(nodes.items()))


@command()
@click.argument("capability")
@value_parameters
@click.option("--stream", "is_stream", is_flag=True, help="Print each item that the agent yields, as it arrives.")
@click.option(
    "--explain", "is_explained", is_flag=True, help="Call nothing. Show which agents would be asked, and why."
)
@click.option("--version", default=None, help="Only this version of the capability.")
@click.option(
    "--agent", default=None, help="Only agents with this name. CAPABILITY may then be any of their functions."
)
@click.option(
    "--timeout", type=click.FloatRange(min=0.001, max=86_400), default=30.0, show_default=True, help="In seconds."
)
@click.option(
    "--retries", type=click.IntRange(min=0, max=100), default=None,
    help="Times to retry on another agent if the response is lost. The call may then run twice.",
)  # fmt: skip
@click.option("--namespace", default="default", show_default=True, help="Namespace of the agents.")
@node_options
def call(
    capability: str, words: tuple[str, ...], files: tuple[str, ...], is_stream: bool, is_explained: bool,
    version: str | None, agent: str | None, timeout: float, retries: int | None, namespace: str, data: Path | None,
    mesh: str | None, as_json: bool,
) -> None:  # fmt: skip
    """Call any agent that offers CAPABILITY, and print its result.

    \b
    Give the arguments by name, as JSON, in a file, or on standard input:
      gossamer call translate text=hello to=fr
      gossamer call translate '{"text": "hello", "to": "fr"}'
      gossamer call translate --file text=letter.txt to=fr
      cat arguments.json | gossamer call translate -
    """
    from gossamer.mesh.control.errors import ControlError, Refused
    from gossamer.mesh.extensions.agents.cli.offers import Offers

    out, given = Output(json=as_json), read_input(words, files)
    wanted: dict[str, Any] = {"capability": capability, "version": version, "namespace": namespace, "agent": agent}

    def send(client: Any, arguments: Any) -> None:
        if is_stream:
            _print_items(out, client.stream("call-stream", arguments=arguments, **wanted))
        else:
            limits = {"wait": timeout + 5, "timeout": timeout, "retries": retries}
            out.value(client.ask("call", arguments=arguments, **limits, **wanted))

    with client_of(data, mesh) as client:
        wanted["is_external"] = not _is_chosen(client, data)
        if is_explained:
            columns = ("agent", "node", "score", "performance", "match", "free", "reason")
            out.table(client.ask("explain-call", **wanted), columns)
            return
        offers = Offers.ask(client, "capabilities", namespace, agent)
        arguments = given.as_arguments(offers.expected(capability, version), repr(capability))
        for warning in arguments.warnings:
            complain(*warning)
        try:
            send(client, arguments.value)
        except Refused as refused:
            if refused.kind == "NoHandler" and "node.stream" in refused.text:
                raise ControlError(f"{capability!r} streams its result, and did not run", "add --stream") from None
            if refused.kind == "NoHandler" and "node.request" in refused.text:
                raise ControlError(f"{capability!r} does not stream, and did not run", "leave out --stream") from None
            if refused.kind == "NoProvider":
                refused.remedy = offers.remedy(capability)
            if refused.kind != "BodyInvalid" or arguments.or_text is None:
                raise
            # A function of `agent.on` lists no schema. It has not run, and may take the word as a text.
            send(client, arguments.or_text)


def _is_chosen(client: Any, data: Path | None) -> bool:
    """Whether ``--data`` has named this very node. A crew's folder, which has no key, stands for any of its nodes."""
    if data is None or client.data is None:
        return False
    from gossamer.transport.keyfile import KEY_FILE

    return bool((client.data / KEY_FILE).exists())


def _print_items(out: Output, items: Iterator[Any]) -> None:
    with suppress(KeyboardInterrupt):
        for item in items:
            if isinstance(item, str) and not out.json:
                out.piece(item)
            else:
                out.value(item)


@command()
@click.argument("member", required=False)
@click.option("--end", is_flag=True, help="Accept calls and tasks again.")
@click.option(
    "--timeout", type=click.FloatRange(min=0.001, max=86_400), default=300.0, show_default=True,
    help="Seconds to wait for running calls and steps.",
)  # fmt: skip
@dry_run_option
@node_options
def drain(
    member: str | None, end: bool, timeout: float, data: Path | None, mesh: str | None, as_json: bool
) -> None:  # fmt: skip
    """Drain calls and tasks from MEMBER (default: this node).

    Its agents accept nothing new, and its tasks move to other nodes at their next step. The command returns when the
    running calls and steps have ended. The node stays a member; its agents are listed as in maintenance.
    """
    with client_of(data, mesh, is_any=member is not None) as client:
        ask_dangerous(client, "drain", wait=timeout + 5, member=member, end=end, timeout=timeout)
    Output(json=as_json).value(True, "accepts calls again" if end else "drained: no call is running")
