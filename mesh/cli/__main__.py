"""The entry point of the command line. Child processes of a command run it as ``python -m gossamer.mesh.cli``.

This module has no slow top-level imports, so that signals are handled correctly from the start.
"""

import errno
import os
import signal
import sys

# Exit codes. 3 means that no node runs: see ``errors.NoNode``.
OK = 0
FAILED = 1
USAGE = 2
INTERRUPTED = 130
# Errors of writing to standard output, apart from a broken pipe. Other system errors name a file.
UNWRITABLE = frozenset((errno.ENOSPC, errno.EDQUOT, errno.EFBIG, errno.EIO, errno.EBADF))


def run(arguments: list[str] | None = None) -> int:
    """Run one command and return its exit code: 0 success, 1 failure, 2 wrong usage, 3 no node, 130 interrupted."""
    from gossamer.mesh.cli.output.printer import complain, discard_output
    from gossamer.transport.system.console import is_closed_pipe

    stdout = sys.stdout
    try:
        code = _run(arguments)
        sys.stdout.flush()
        return code
    except KeyboardInterrupt:
        return INTERRUPTED  # commands that normally end by Ctrl-C (up, watch) catch it and return 0
    except (BrokenPipeError, SystemExit) as ended:
        from gossamer.mesh.cli.output.logs import json_streams

        if isinstance(ended, SystemExit) and sys.stdout in (stdout, *(json_streams() or ())):
            raise
        discard_output()  # the reader (head, less) closed the pipe; click then replaces stdout, and exits with 1
        return OK
    except OSError as failed:
        if is_closed_pipe(failed):
            discard_output()
            return OK
        if failed.errno in UNWRITABLE and failed.filename is None:
            discard_output()
            complain(f"standard output cannot be written: {failed.strerror}", "only printing the result failed")
        else:
            complain(f"{failed.filename}: {failed.strerror}" if failed.filename else str(failed))
        return FAILED


def _run(arguments: list[str] | None) -> int:
    import click

    from gossamer.mesh.cli.commands.root import gossamer
    from gossamer.mesh.cli.output.printer import complain
    from gossamer.mesh.cli.output.values import ValueUnreadable
    from gossamer.mesh.control.errors import ControlError

    try:
        code = gossamer.main(arguments, prog_name="gossamer", standalone_mode=False, windows_expand_args=False)
        return code if isinstance(code, int) else OK
    except click.exceptions.NoArgsIsHelpError as help_wanted:
        click.echo(help_wanted.format_message())
        return OK
    except click.ClickException as wrong:
        path = wrong.ctx.command_path if isinstance(wrong, click.UsageError) and wrong.ctx else "gossamer"
        complain(" ".join(wrong.format_message().split()), f"see {path} --help")
        return USAGE
    except ValueUnreadable as wrong:
        complain(str(wrong), "quote it for the shell, or give plain text")
        return USAGE
    except ControlError as failed:
        complain(failed.text, failed.remedy)
        return failed.exit_code
    except click.exceptions.Abort:  # click converts Ctrl-C to this
        return INTERRUPTED


def _prepare_streams() -> None:
    from gossamer.transport.system.console import prepare_output

    for name in ("stdout", "stderr"):
        stream = getattr(sys, name) or open(os.devnull, "w")  # noqa: SIM115, PTH123 - ``>&-``: there is none
        prepare_output(stream)
        setattr(sys, name, stream)


def main() -> None:
    """Run the command of this process, and exit."""
    if os.getpid() == 1:  # in a container: the kernel gives process 1 no signal that it has no handler for
        signal.signal(signal.SIGTERM, lambda number, _: os._exit(128 + number))
    try:
        _prepare_streams()
        code = run()
    except KeyboardInterrupt:  # while it was still being imported
        code = INTERRUPTED
    sys.exit(code)


if __name__ == "__main__":
    main()
