"""Draws our figures beside those of the references, as bar charts."""

from pathlib import Path

import matplotlib
from matplotlib.figure import Figure

from bench.performance.run import US, Run

PLOTS = {  # the title and figure of each panel, by file
    "messages": {"Messages on a topic": "messages: topic", "A request": "messages: question and answer, p50"},
    "tasks": {
        "Tasks of three steps": "tasks: tasks of three steps",
        "One task": "tasks: a task of three steps, one at a time",
    },
    "values": {"Local map puts": "crdt: map put, local, its bytes read", "Received map puts": "crdt: map put, remote"},
}
LABELS = {
    US: US, "zenoh": "Zenoh", "pyzmq": "ZeroMQ", "nats": "NATS", "DBOS": "DBOS", "Temporal": "Temporal",
    "pycrdt": "pycrdt", "loro": "Loro",
}  # fmt: skip


def draw_all(run: Run, folder: Path) -> None:
    # Text stays text, and the same figures give the same file.
    matplotlib.rcParams.update({"svg.fonttype": "none", "svg.hashsalt": US})
    for file, panels in PLOTS.items():
        _draw(run, panels).savefig(folder / f"{file}.svg", metadata={"Date": None})


def _draw(run: Run, panels: dict[str, str]) -> Figure:
    figure = Figure(figsize=(8, 1.8), layout="constrained")
    for axes, (title, name) in zip(figure.subplots(1, len(panels)), panels.items(), strict=True):
        shown = [who for who in LABELS if who in run.figures[name]]
        bars = axes.barh(
            [LABELS[who] for who in shown],
            [run.figures[name][who] for who in shown],
            color=["#3f7fbf" if who == US else "#c4c9cf" for who in shown],
        )
        axes.bar_label(bars, [run.text(name, who) for who in shown], padding=4)
        better = "more" if run.units[name] == "/s" else "less"
        axes.set_title(f"{title} ({better} is better)", loc="left", fontsize=10)
        axes.invert_yaxis()
        axes.margins(x=0.35)
        axes.set_xticks([])
        axes.spines[["top", "right", "bottom"]].set_visible(False)
    return figure
