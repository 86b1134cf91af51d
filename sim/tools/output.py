"""The output that the commands of ``gossamer sim`` share: their files, and the conclusion of a search."""

import json
import time
from dataclasses import replace
from pathlib import Path
from typing import NamedTuple

import click

from gossamer.mesh.cli.output.printer import say
from gossamer.sim.base.plan import Plan
from gossamer.sim.base.trace import json_of
from gossamer.sim.outcome import Outcome
from gossamer.sim.scenario import Scenario, find
from gossamer.sim.tools.record import Recorder
from gossamer.sim.tools.report import data_of, page
from gossamer.sim.tools.second_run import why_no_replay
from gossamer.sim.tools.silence import silent_hosts
from gossamer.sim.tools.stopping import exit_as_interrupted, raise_if_repeated
from gossamer.sim.tools.summary import Summary


class Subject(NamedTuple):
    """A run to show. If it is known not to replay, it has the reason instead of a command."""

    plan: Plan
    replay_command: str = ""
    why_no_replay: str = ""


class Conclusion:
    """What a swarm or a sweep prints at its end. The command may add to it before it calls ``finish``."""

    def __init__(self, summary: Summary, took_s: float, stopped: bool) -> None:
        self._has_failed = bool(summary.broken)
        self._stopped = stopped
        self.fields = summary.as_json(took_s, stopped)  # printed with --json
        self.lines = summary.lines(took_s)  # printed without it
        self.advice = ""  # follows the lines, on standard error

    def fail_as_untested(self, reason: str) -> None:
        """Fail a search whose runs have all passed, but without the faults that it was asked for."""
        self._has_failed = True
        self.lines = [*(line for line in self.lines if line != reason), reason]  # the runs may have warned of it
        self.fields.update(untested=reason)

    def mark_interrupted(self) -> None:
        """Record an interrupt that came after the search."""
        self._stopped = True
        self.fields.update(interrupted=True)

    def write_report(self, file: Path, scenario: Scenario, subject: Subject) -> None:
        """Run the plan once more, since the runs of a search record too little for a report."""
        self.fields.update(replay=subject.replay_command)
        try:
            raise_if_repeated()
            if self._stopped:
                say("interrupted: writing the report, which another Ctrl-C skips", err=True)
            with silent_hosts():
                run_plan(scenario, subject, None, file)
        except KeyboardInterrupt:
            self.mark_interrupted()
            self.lines.append("interrupted, so no report was written")
            return
        self.lines.append(f"report: {file}")
        self.fields.update(report=str(file))

    def finish(self, as_json: bool) -> None:
        """Print the result. Exit with 1 if the search has failed, or else by the signal that has stopped it."""
        if as_json:
            say(json.dumps(self.fields))
        else:
            say("\n".join(self.lines))
            if self.advice:
                say(self.advice, err=True)
        if self._has_failed:
            raise SystemExit(1)
        if self._stopped:
            exit_as_interrupted()


def file_stem(scenario: Scenario, seed: int) -> str:
    """Begins the names of a run's files. A storm must not replace those of the plain run with its seed."""
    return f"{scenario.name}-{seed}-storm" if scenario._is_storm else f"{scenario.name}-{seed}"


def run_plan(scenario: Scenario, subject: Subject, trace: Path | None, report: Path | None) -> tuple[Outcome, float]:
    """Run once, and write the trace and the report if wanted. Return the outcome and the real seconds it took."""
    plan, replay_command, why = subject
    recorder = None if report is None else Recorder()
    began = time.perf_counter()
    outcome = scenario.run(plan.seed, plan=plan, keep_trace=trace is not None, recorder=recorder)
    took = time.perf_counter() - began
    if not why and outcome.error is not None and outcome.transcript is not None:
        # The scenario is loaded anew, since this run may have changed its globals.
        why = why_no_replay(find(scenario.spelled), plan, outcome.transcript)
    outcome = replace(outcome, why_no_replay=why)
    if trace is not None:
        lines = map(json_of, outcome.lines) if trace.suffix == ".jsonl" else outcome.lines
        write_file(trace, "\n".join(lines) + "\n")
    if report is not None and recorder is not None:
        write_file(report, page(data_of(scenario, outcome, recorder, replay_command)))
    return outcome, took


def write_file(file: Path, text: str) -> None:
    try:
        file.write_text(text, encoding="utf-8")
    except OSError as error:
        raise click.ClickException(f"{file} cannot be written: {error.strerror}") from error
