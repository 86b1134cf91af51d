"""``gossamer sim swarm --sweep``: shows the progress of a sweep (``sweep.py``), and saves what it finds."""

import time
from collections.abc import Generator
from contextlib import closing
from pathlib import Path
from shlex import quote

from gossamer.sim.base.plan import Plan
from gossamer.sim.scenario import Scenario
from gossamer.sim.tools.output import Conclusion, Subject, file_stem, write_file
from gossamer.sim.tools.progress import Bar
from gossamer.sim.tools.summary import Summary
from gossamer.sim.tools.swarm import PROCESS_ENDED, changed
from gossamer.sim.tools.sweep import NO_PLACES, Sweep, Trial


def run_sweep(
    scenario: Scenario, seeds: range, jobs: int, keep_going: bool, report: Path | None, as_json: bool
) -> None:
    """Sweep these seeds, save a replay file for each different failure, and print the result."""
    began = time.perf_counter()
    sweep = Sweep(scenario, seeds, jobs)
    summary = Summary(scenario.spelled, is_sweep=True)
    saved: dict[str, Subject] = {}  # the first run of each kind of failure

    def follow(trials: Generator[Trial], total: int, what: str) -> None:
        with closing(trials), Bar(total, what, quiet=as_json) as bar:
            for trial in trials:
                result = trial.result
                if result.broke:
                    if result.where not in saved:
                        saved[result.where] = _save_trial(scenario, trial, number=len(saved) + 1)
                    result = changed(result, replay=saved[result.where].replay_command)
                new_failure = summary.add(result)
                if new_failure and not as_json:
                    bar.say(new_failure)
                bar.advance(f"{len(summary.broken)} broke" if saved else "")
                if saved and not keep_going:
                    return

    stopped = False
    try:
        follow(sweep.list_places(), len(seeds), "listing places")
        if sweep.planned and (keep_going or not saved):
            follow(sweep.try_places(), len(sweep.planned), "sweeping")
    except KeyboardInterrupt:
        stopped = True
    conclusion = Conclusion(summary, time.perf_counter() - began, stopped)
    conclusion.fields.update(runs=summary.runs, places=sweep.coverage())
    if sweep.has_struck or saved or stopped:
        conclusion.lines += sweep.describe_coverage()
    else:
        conclusion.fail_as_untested(NO_PLACES)
    if stopped:
        runs_left = len(seeds) + len(sweep.planned) - summary.runs
        conclusion.lines.append(f"interrupted, with {runs_left} or more runs left")
    elif report is not None and next(iter(saved), "") == PROCESS_ENDED:
        conclusion.lines.append("no report was written, because that run ends its process")
    elif report is not None:
        # If all have passed, a run without faults replaces the report of an earlier failure.
        passed = Subject(Plan(seed=seeds[0], faults=()), f"gossamer sim swarm {scenario.spelled} --sweep")
        conclusion.write_report(report, scenario, next(iter(saved.values()), passed))
    if sweep.has_struck and not saved and not stopped:
        conclusion.advice = "to search further, try more --seeds, or a swarm without --sweep"
    conclusion.finish(as_json)


def _save_trial(scenario: Scenario, trial: Trial, number: int) -> Subject:
    """Write the replay file of a sweep's ``number``-th failure, unless it does not replay."""
    if not trial.result.replay:
        return Subject(Plan.decode(trial.replay), why_no_replay=trial.result.broke)
    file = Path(f"{file_stem(scenario, trial.result.seed)}-sweep-{number}.replay.json")
    write_file(file, trial.replay)
    return Subject(Plan.decode(trial.replay), f"gossamer sim replay {quote(str(file))}")
