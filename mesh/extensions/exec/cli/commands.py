"""The commands ``gossamer exec`` and ``gossamer each``."""

import os
import shlex
import sys
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import click

from gossamer.mesh.base.escaping import escape, escape_lines
from gossamer.mesh.cli.input.group import Command
from gossamer.mesh.cli.input.options import PathName, client_of, node_options
from gossamer.mesh.cli.output.printer import Output, complain, discard_output, say
from gossamer.mesh.cli.output.progress import ProgressLine
from gossamer.mesh.control.errors import ControlError, Misused
from gossamer.mesh.extensions.exec.arguments import could_become_code
from gossamer.mesh.extensions.exec.cli import paths
from gossamer.mesh.extensions.exec.cli.lines import Lines
from gossamer.transport.system.console import is_closed_pipe

COMMAND_BYTES_MAX = 100_000  # it travels in one message
INPUTS_AT_ONCE = 256
BAR_WIDTH = 24

_COMMAND = "gossamer.exec.command"  # in ``ctx.meta``


class _WithCommand(Command):
    """All that follows ``--`` is the command, which click would mix with the other arguments."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        at = args.index("--") if "--" in args else len(args)
        ctx.meta[_COMMAND] = args[at + 1 :]
        if not args[at + 1 :] and not ctx.resilient_parsing and not {*args[:1]} & {*ctx.help_option_names}:
            raise click.UsageError("give the command after --, as in: -- df -h", ctx)
        return super().parse_args(ctx, args[:at])

    def collect_usage_pieces(self, ctx: click.Context) -> list[str]:
        return [*super().collect_usage_pieces(ctx), "-- COMMAND..."]


@contextmanager
def _failing_at_a_closed_pipe() -> Iterator[None]:
    """Other commands succeed then, since they only print. Here the job has ended halfway."""
    try:
        yield
    except OSError as error:
        if not (isinstance(error, BrokenPipeError) or is_closed_pipe(error)):
            raise
        discard_output()
        raise ControlError("the job was ended, since its output was closed", "write that to a file first") from None


def _job_options[F: Callable[..., Any]](function: F) -> F:
    function = click.option(
        "--send", metavar="FILE", multiple=True, help="Put this file or directory beside the command. May be repeated."
    )(function)
    return click.option(
        "--on",
        metavar="NAME",
        multiple=True,
        help="Use only this machine. May be repeated. Default: all that allow it.",
    )(function)


def _order(on: Sequence[str], send: Iterable[paths.Given], to: Path | None) -> dict[str, Any]:
    from gossamer.transport.system.file_modes import own_umask

    command = [*map(os.fsencode, click.get_current_context().meta[_COMMAND])]
    if sum(map(len, command)) + 3 * len(command) > COMMAND_BYTES_MAX:
        raise Misused(f"the command is longer than {COMMAND_BYTES_MAX:,} bytes", "put it into a script, for --send")
    return {
        "command": command,
        "on": [*map(escape, on)],
        "send": [(os.fsencode(given.name), os.fsencode(given.path)) for given in send],
        "to": to and os.fsencode(to.resolve()),
        "umask": own_umask(),
    }


@click.command("exec", cls=_WithCommand)
@_job_options
@click.option("--collect", metavar="GLOB", multiple=True, help="Fetch the files that match. May be repeated.")
@click.option("--to", type=PathName(file_okay=False), metavar="DIR", help="Put those into DIR/MACHINE.")
@node_options
def exec_command(
    on: tuple[str, ...],
    send: tuple[str, ...],
    collect: tuple[str, ...],
    to: Path | None,
    data: Path | None,
    mesh: str | None,
    as_json: bool,
) -> int:
    """Run a command once on each machine whose node has --allow-exec.

    It runs in a fresh directory, without a shell or standard input. Each line begins with the name of its machine.
    Ctrl-C ends the command and all that it has started. The exit code is 1 if it has failed on any machine, or if one
    is offline.

    The JSON has one object for each line, with the keys machine, stream and line. The last one of each machine has
    machine, status and problem.
    """
    if bool(collect) != (to is not None):
        raise click.UsageError("--collect and --to need each other")
    order = _order(on, paths.resolve(send), to)
    patterns = [*map(paths.check_pattern, collect)]
    out = Output(json=as_json)
    unfinished: dict[tuple[str, str], Lines] = defaultdict(Lines)
    has_failed = False
    with _failing_at_a_closed_pipe(), client_of(data, mesh) as client:
        for event in client.stream("exec", order=order, collect=patterns):
            if event["event"] == "note":
                complain(event["text"])
                continue
            machine = event["machine"]
            if event["event"] == "output":
                _print_lines(out, machine, event["stream"], unfinished[machine, event["stream"]].feed(event["content"]))
                continue
            for stream in ("stdout", "stderr"):
                _print_lines(out, machine, stream, unfinished[machine, stream].feed(b"", is_last=True))
            failure = _failure_in(event)
            has_failed |= bool(failure)
            if as_json:
                out.value({"machine": machine, "status": event["status"], "problem": event["problem"] or None})
            elif failure:
                complain(f"{machine}: {failure}")
    return int(has_failed)


def _print_lines(out: Output, source: str, stream: str, lines: list[str]) -> None:
    if out.json:
        for line in lines:
            out.value({"machine": source, "stream": stream, "line": line})
    elif lines:
        prefix = escape(source)
        say("\n".join(f"{prefix}: {line}" for line in lines), err=stream == "stderr")


def _failure_in(event: dict[str, Any]) -> str:
    status = f"exit code {event['status']}" if event.get("status") else ""
    return ", and ".join(filter(None, (status, event["problem"])))


@click.command("each", cls=_WithCommand)
@click.argument("words", metavar="INPUT...", nargs=-1, required=True)
@_job_options
@click.option("--to", type=PathName(file_okay=False), metavar="DIR", required=True, help="Put results into DIR/INPUT.")
@node_options
def each(
    words: tuple[str, ...],
    on: tuple[str, ...],
    send: tuple[str, ...],
    to: Path,
    data: Path | None,
    mesh: str | None,
    as_json: bool,
) -> int:
    """Run a command for each file, on all cores of the machines whose node has --allow-exec.

    Each INPUT is a file or a directory. Its command runs in a fresh directory with a copy of it, and gets its path in
    place of {}, or else as the last argument. The files that the command writes arrive in DIR/INPUT when it has
    succeeded, with its standard output as the file "stdout".

    An input is repeated only if its machine is lost. A second run skips those that are done, unless the command or its
    files have changed. The exit code is 1 if any input has failed.

    The JSON has one object for each input that has run, with the keys input, machine, status, problem and stderr.
    """
    sent = paths.resolve(send)
    results = to.resolve()
    inputs = [given for given in paths.resolve(words, sent) if given.path != results]  # as in a second run of `each *`
    paths.refuse_nested(inputs)
    order = _order(on, sent, to)
    rows = [(os.fsencode(name), os.fsencode(path), os.fsencode(origin)) for name, path, origin in inputs]
    for name, _, _ in rows:
        if could_become_code(order["command"], name):
            text = f"the name {os.fsdecode(name)!r} could become code, since {{}} stands inside a longer text"
            raise Misused(text, """pass it as an argument of its own: sh -c 'cat "$1"' sh {}""")
    parts = (rows[at : at + INPUTS_AT_ONCE] for at in range(0, len(rows), INPUTS_AT_ONCE))
    report = _Report(Output(json=as_json), to)
    try:
        with _failing_at_a_closed_pipe(), client_of(data, mesh) as client:
            for event in client.exchange("each", parts, order=order):
                report.take(event)
    finally:
        report.close()
    return int(bool(report.failed))


class _Report:
    """Prints the events of ``gossamer each``, and keeps a progress bar below them."""

    def __init__(self, out: Output, to: Path) -> None:
        self.failed: list[str] = []
        self._out = out
        self._to = to
        self._progress = ProgressLine("inputs")
        self._total = 0
        self._earlier = 0
        self._done = 0

    def take(self, event: dict[str, Any]) -> None:
        self._progress.close()
        match event["event"]:
            case "begun":
                self._total = event["total"]
                self._done = self._earlier = event["done"]
            case "note":
                complain(event["text"])
            case "item":
                self._print_item(event)
        ended = self._done + len(self.failed)
        if sys.stderr.isatty():
            bar = "#" * (BAR_WIDTH * ended // max(self._total, 1))
            self._progress(f"[{bar:.<{BAR_WIDTH}}] {self._counts()}", ended, self._total)

    def _print_item(self, event: dict[str, Any]) -> None:
        name = os.fsdecode(event["input"])
        errors = Lines().feed(event.get("stderr", b""), is_last=True)
        stdout = event.get("stdout", b"")
        failure = _failure_in(event)
        if failure:
            self.failed.append(name)
        else:
            self._done += 1
        if self._out.json:
            fields = {"machine": event["machine"], "status": event.get("status"), "problem": event["problem"] or None}
            self._out.value({"input": name, **fields, "stderr": "\n".join(errors)})
            return
        if stdout:
            say("\n".join(Lines().feed(stdout, is_last=True)))
        _print_lines(self._out, name, "stderr", errors)
        if failure:
            earlier = f"{self._to / name} still has its earlier result" if event["has_earlier"] else ""
            complain(f"{name} has failed on {event['machine']}: {failure}", earlier)
        elif stdout is None:
            complain(f"the output for {name} is too long to show", f"see {self._to / name / 'stdout'}")

    def _counts(self) -> str:
        return f"{self._done:,} done, {len(self.failed):,} failed" if self.failed else f"{self._done:,} done"

    def close(self) -> None:
        """Print the summary, also after Ctrl-C or an error."""
        self._progress.close()
        if not self._total:
            return
        text = self._counts()
        if self._earlier:
            text += f" ({self._earlier:,} by an earlier run)"
        if self._done < self._total:
            text += f"; the same command continues with the other {self._total - self._done:,}"
        if self.failed:
            text += "\nfailed: " + " ".join(escape(shlex.quote(name)) for name in sorted(self.failed))
        print(escape_lines(text), file=sys.stderr, flush=True)
