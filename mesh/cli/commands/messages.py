"""Commands that send and read messages. Slow imports are deferred, so that help answers at once."""

import signal
from contextlib import suppress
from pathlib import Path
from typing import Any

import click

from gossamer.mesh.cli.commands.dangers import ask_dangerous, dry_run_option
from gossamer.mesh.cli.input.options import client_of, command, node_options
from gossamer.mesh.cli.output.printer import Output

_key_option = click.option(
    "--key", default="", help="Idempotency key: the handler runs once per key, however often you send."
)


_priority_option = click.option(
    "--priority", type=click.Choice(("high", "normal", "low")), default="normal", help="Priority of the message."
)


@command()
@click.argument("to")
@click.argument("value")
@click.option("--ack", is_flag=True, help="Wait until the handler has succeeded, at most --ttl (default 10) seconds.")
@click.option("--durable", is_flag=True, help="Store the message on disk, and resend it until it has been handled.")
@click.option(
    "--ttl", type=click.FloatRange(min=0.001, max=10**9), default=None, help="Seconds after which the message expires."
)
@_priority_option
@_key_option
@node_options
def send(
    to: str, value: str, ack: bool, durable: bool, ttl: float | None, priority: str, key: str, data: Path | None,
    mesh: str | None, as_json: bool,
) -> None:  # fmt: skip
    """Send VALUE to the node TO (a name or an id).

    The message is delivered at most once. Use --ack to wait until it is handled. With --durable it is delivered at
    least once, even if TO is offline now; the command prints its id as soon as it is on disk.
    """
    from gossamer.mesh.cli.output.values import parse

    if ack and durable:
        raise click.UsageError("--ack and --durable cannot be combined: only --ack waits for the handler")
    if durable and priority != "normal":
        raise click.UsageError(
            f"--durable messages are delivered in order, so --priority {priority} cannot be combined with --durable"
        )
    body = parse(value)
    with client_of(data, mesh) as client:
        letter = client.ask(
            "send", wait=(ttl or 10) + 30 if ack else 30.0, to=to, body=body, durable=durable, ack=ack, ttl=ttl,
            priority=priority, key=key,
        )  # fmt: skip
    Output(json=as_json).value(letter or True, letter or ("handled" if ack else "sent"))


@command()
@click.argument("to")
@click.argument("name")
@click.argument("value", default="null")
@click.option(
    "--timeout", type=click.FloatRange(min=0.001, max=86_400), default=10.0, show_default=True, help="In seconds."
)
@_priority_option
@_key_option
@node_options
def request(
    to: str, name: str, value: str, timeout: float, priority: str, key: str, data: Path | None, mesh: str | None,
    as_json: bool,
) -> None:  # fmt: skip
    """Send a request to the handler NAME of the node TO, and print the response.

    A repeated request with the same --key gets the same response, and the handler does not run again. So a script may
    retry after a timeout.
    """
    from gossamer.mesh.cli.output.values import parse

    body = parse(value)
    with client_of(data, mesh) as client:
        answer = client.ask(
            "request", wait=timeout + 5, to=to, name=name, body=body, timeout=timeout, priority=priority, key=key
        )
    Output(json=as_json).value(answer)


@command()
@click.argument("topic")
@click.argument("value")
@node_options
def publish(topic: str, value: str, data: Path | None, mesh: str | None, as_json: bool) -> None:
    """Publish VALUE on TOPIC to all subscribers in the mesh.

    TOPIC has levels: orders.eu.new. Members that are offline do not get the message; for them, use send --durable.
    """
    from gossamer.mesh.cli.output.values import parse

    body = parse(value)
    with client_of(data, mesh) as client:
        client.ask("publish", topic=topic, body=body)
    Output(json=as_json).value(True, "published")


@command()
@click.argument("pattern")
@node_options
def subscribe(pattern: str, data: Path | None, mesh: str | None, as_json: bool) -> None:
    """Print messages on topics that match PATTERN, until Ctrl-C.

    * matches one level between dots, ** any number (orders.*.new). Quote the pattern, or the shell expands it. Lost
    messages are reported on a line of their own: {"dropped": N} with --json.

    In JSON a message has the keys topic, body, sender and id.
    """
    from gossamer.mesh.cli.output.member_names import MemberNames
    from gossamer.mesh.cli.output.values import show

    signal.signal(signal.SIGTERM, signal.default_int_handler)  # ends like Ctrl-C: exit 0
    out = Output(json=as_json)
    with suppress(KeyboardInterrupt), client_of(data, mesh) as client:
        names = MemberNames(client)
        for message in client.stream("subscribe", pattern=pattern):
            if as_json:
                out.value(message)
            elif "dropped" in message:
                out.note(f"({message['dropped']} messages were lost)")
            else:
                out.note(f"{show(message['topic'])} = {show(message['body'])}  ({names.of(message['sender'])})")


@command()
@node_options
def tap(data: Path | None, mesh: str | None, as_json: bool) -> None:
    """Print the messages that the node's handlers receive, until Ctrl-C.

    Each has its time, sender, priority and ttl. For topics, use `gossamer subscribe`.

    Each JSON object has the keys id, sender, to, time, ttl, priority and body.
    """
    from gossamer.mesh.cli.output.member_names import MemberNames
    from gossamer.mesh.cli.output.values import show

    signal.signal(signal.SIGTERM, signal.default_int_handler)  # ends like Ctrl-C: exit 0
    out = Output(json=as_json)
    with suppress(KeyboardInterrupt), client_of(data, mesh) as client:
        names = MemberNames(client)
        for message in client.stream("tap"):
            if as_json:
                out.value(message)
            elif "dropped" in message:
                out.note(f"({message['dropped']} messages are not shown)")
            else:
                fields = " ".join(f"{name}={message[name] or '-'}" for name in ("time", "priority", "ttl", "id"))
                out.note(f"{fields} {show(message['body'])}  ({names.of(message['sender'])})")


@command("pending-letters")
@click.argument("action", type=click.Choice(("list", "discard")), default="list")
@click.argument("to", metavar="[TO]", required=False)
@dry_run_option
@node_options
def pending_letters(action: str, to: str | None, data: Path | None, mesh: str | None, as_json: bool) -> None:
    """List durable messages that are not handled yet, or discard those for one member.

    They are sent until TO has handled them. If it will not return, use `gossamer retire TO`: they become dead letters.
    Discarded messages cannot be recovered.
    """
    if to is None and action == "discard":
        raise click.UsageError("discard needs the member whose messages to discard")
    out = Output(json=as_json)
    with client_of(data, mesh) as client:
        if action == "discard":
            count = ask_dangerous(client, "discard-letters", to=to)
            out.value(count, f"{count} discarded")
        else:
            _show_letters(out, client.ask("pending-letters", to=to), "tries", "{} tries")


@command("dead-letters")
@click.argument("action", type=click.Choice(("list", "redeliver")), default="list")
@click.argument("letter", metavar="[ID]", required=False)
@click.option("--to", default=None, help="Redeliver the message to this member instead.")
@node_options
def dead_letters(
    action: str, letter: str | None, to: str | None, data: Path | None, mesh: str | None, as_json: bool
) -> None:
    """List durable messages that could not be delivered, or send one again."""
    if (letter is None) == (action == "redeliver"):
        raise click.UsageError("redeliver needs the ID of one message, and list takes none")
    out = Output(json=as_json)
    with client_of(data, mesh) as client:
        if action == "redeliver":
            again = client.ask("redeliver", letter=letter, to=to)
            out.value(again, f"sent again as {again}")
        else:
            _show_letters(out, client.ask("dead-letters"), "reason", "{}")


def _show_letters(out: Output, letters: list[dict[str, Any]], field: str, words: str) -> None:
    """Print one durable message per line, with its ``field`` formatted by ``words``."""
    from gossamer.mesh.cli.output.values import show

    if out.json:
        out.value(letters)
        return
    for each in letters:
        about = words.format(show(each[field]))
        out.value(each, f"{each['id']}  to {each['to'][:8]}  {show(each['body'])}  ({about})")
