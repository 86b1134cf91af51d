"""Shows a watched task: one line per event and, on a terminal, a progress bar below them."""

import sys
from typing import Any

from gossamer.mesh.base.escaping import escape
from gossamer.mesh.cli.output.printer import Output
from gossamer.mesh.cli.output.values import show_lines
from gossamer.mesh.extensions.tasks.cli.task_details import PROVISIONAL


class TaskView:
    """Shows the progress of a task, and prints what it emits as it arrives."""

    def __init__(self, out: Output) -> None:
        self._out, self._shown = out, ("", "", "")
        self._bar: Any = None
        if not self._out.json and sys.stdout.isatty():
            from rich.progress import BarColumn, Progress, TaskProgressColumn, TextColumn

            self._bar = Progress(TextColumn("{task.fields[state]}"), BarColumn(), TaskProgressColumn(),
                                 TextColumn("{task.fields[text]}", markup=False))  # fmt: skip
            self._bar.start()
            self._bar.add_task("", total=1.0, state="", text="")

    def event(self, event: dict[str, Any]) -> None:
        if self._out.json:
            self._out.value(event)
            return
        for step, _ in event["voided"]:
            self._say(escape(f"(the earlier output of the step {step!r} is void)"))
        state, node = event["state"], escape(event["node"])
        text = show_lines(str(event["question"] or event["text"])).replace("\n", "\n  ")
        if self._bar is not None:
            self._bar.update(0, completed=event["progress"], state=state, text=text.partition("\n")[0])
        if event["value"] is not None and state == "processing":
            self._say(show_lines(event["value"]))
        elif (state, text, node) != self._shown:
            percent = f" {event['progress']:.0%}" if event["progress"] else ""
            where = f" on {node}" if node else ""
            self._say(f"{state}{where}{percent}{f': {text}' if text else ''}")
            if event["value"] is not None:
                self._say(show_lines(event["value"]))
        if event["provisional"]:
            self._say(f"provisional: {PROVISIONAL}")
        self._shown = state, text, node

    def reason(self, text: str) -> None:
        self._say(f"({show_lines(text)})".replace("\n", "\n  "))

    def _say(self, text: str) -> None:
        if self._bar is not None:
            self._bar.console.print(text, markup=False, highlight=False, emoji=False)
        else:
            self._out.note(text)

    def close(self) -> None:
        if self._bar is not None:
            self._bar.stop()
