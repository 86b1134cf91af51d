"""The promises of tasks in the simulator: a few cases. See ``__init__.py`` for many, and for a look at one.

With ``--hypothesis-profile=many`` Hypothesis draws 200 new cases, and shrinks one that fails.
"""

from __future__ import annotations

import pytest
from hypothesis import Phase, given, settings
from hypothesis import strategies as st

from tests.mesh.extensions.tasks.promises.case import (
    HOUR,
    Cancel,
    Case,
    Cut,
    Freeze,
    Job,
    Kill,
    Pause,
    Restore,
    Stop,
    WrongClock,
)
from tests.mesh.extensions.tasks.promises.generator import Cases, case_of
from tests.mesh.extensions.tasks.promises.laws import report, violations
from tests.mesh.extensions.tasks.promises.program import (
    Answer,
    Ask,
    Child,
    Emit,
    Glitch,
    Loop,
    Once,
    Parallel,
    Sleep,
    Step,
    Try,
    Within,
    walk,
)
from tests.mesh.extensions.tasks.promises.simulation import simulate

pytestmark = pytest.mark.pure

ORDER = (Step("s1", 2.0), Step("s2", 2.0), Once("o3"))
SHIP_OR_REFUND = {"handler": (Once("o2"),), "otherwise": (Once("o3"),)}
CHILDREN = (Step("s1", 0.5), Child("k2", HOUR, awaited=False), Child("k3", 0.5), Once("o4"))
TWO_ANSWERS = (Answer(6.0), Answer(6.0, via=1))

# Faults of the first release, and the moments at which a child could be doubled or left behind; each at its smallest.
EXAMPLES = {
    "once in a long cut": Case((Job(ORDER),), faults=(Cut(mark=3, seconds=70.0),)),
    "once after a freeze": Case((Job(ORDER),), faults=(Freeze(mark=7, seconds=40.0),)),
    "a keeper returns after the task was forgotten": Case(
        (Job(ORDER),), faults=(Stop(mark=3, nodes=(1,), seconds=2 * HOUR),), keep=60.0
    ),
    "a backup is restored after the task was forgotten": Case(
        (Job(ORDER),), faults=(Restore(mark=3, after=0.3, seconds=2 * HOUR),), keep=60.0
    ),
    "a script submits and exits": Case((Job(ORDER, client="memory"), Job(ORDER, client="disk"))),
    "ten nodes become two": Case(
        6 * (Job((Sleep("z1", 20.0),)),), nodes=10, faults=(Stop(after=4.0, nodes=tuple(range(8)), for_good=True),)
    ),
    "a caught failure and a kill": Case(
        (Job((Try((Step("s1", fails=3),), **SHIP_OR_REFUND), Sleep("z4", 5.0))),), faults=(Kill(after=5.0),)
    ),
    "an expired wait_for and a second attempt": Case(
        (Job((Within("w4", 1.0, (Ask("q1", answers=(Answer(1.2),)),), **SHIP_OR_REFUND), Glitch())),)
    ),
    "two answers in a cut": Case(
        (Job((Ask("q1", "int", answers=TWO_ANSWERS), Once("o2"))),), faults=(Cut(mark=2, after=0.3, seconds=12.0),)
    ),
    "a cancel while the owner is cut off": Case(
        (Job(ORDER, actions=(Cancel(mark=3, after=4.0, via=1),)),), faults=(Cut(mark=3, after=0.3, seconds=70.0),)
    ),
    "a cancel in a pause": Case(
        4
        * (Job((Try(ORDER, cleanup=(Once("c4", 0.5),)),), actions=(Pause(after=1.0, seconds=9.0), Cancel(after=4.0))),)
    ),
    "a stop during a once": Case((Job((Once("o1", 2.0),)),), faults=(Stop(mark=3),)),
    "a sleep that began under a wrong clock": Case(
        (Job((Sleep("z1", 20.0),), at=0.5),), faults=(WrongClock(nodes=(0, 1, 2), seconds=3.0), Kill(after=5.0))
    ),
    "a cut while a child is created": Case((Job(CHILDREN),), faults=(Cut(mark=5, after=0.004, seconds=50.0),)),
    "a kill while children are canceled": Case((Job(CHILDREN),), faults=(Kill(mark=12, after=0.004),)),
    "a watcher that thaws after the task is forgotten": Case(
        (
            Job((Loop(name="l10", body=(Try((), cleanup=(Once("c12"),)),)),), at=3.0),
            Job((Ask(name="q16", answers=(Answer(after=50.0),)),)),
        ),
        faults=(Freeze(mark=6, seconds=172_800.0),),
        keep=3600.0,
    ),
    "int keys": Case((Job((Step("s1", value="int keys"),)),)),
    "a burst of text": Case((Job((Emit("e1", 3500, text=True), Step("s2"))),)),
    "waits side by side and max_concurrency": Case(
        4 * (Job((Parallel("p1", ((Sleep("z2", 5.0),), (Step("s3", 2.0),))),)),), nodes=1, max_concurrency=1
    ),
}


def check(case: Case) -> None:
    found = violations(simulate(case))
    assert not found, f"{report(found)}\n{case}"


@pytest.mark.parametrize("name", EXAMPLES)
def test_example(name: str) -> None:
    check(EXAMPLES[name])


@pytest.mark.slow
# 731: a failed group beside a question. 10166: three backups. 30269: a former owner answers for the new one.
@pytest.mark.parametrize("seed", [*range(12), 731, 10166, 30269])
def test_seed(seed: int) -> None:
    check(case_of(seed))


@st.composite
def cases(draw: st.DrawFn) -> Case:
    return Cases(lambda count: draw(st.integers(0, count - 1))).case()


IS_MANY = settings().max_examples > 100


@settings(
    max_examples=settings().max_examples // 10,
    derandomize=not IS_MANY,
    phases=tuple(Phase) if IS_MANY else (Phase.generate,),  # shrinking takes minutes
    report_multiple_bugs=False,
)
@pytest.mark.timeout(0 if IS_MANY else 300)
@pytest.mark.slow
@given(case=cases())
def test_drawn_case(case: Case) -> None:
    check(case)


def test_a_case_can_be_pasted_and_repeated() -> None:
    names = {type(each).__name__: type(each) for seed in range(20) for each in walk(case_of(seed))}
    assert all(eval(repr(case_of(seed)), names) == case_of(seed) for seed in range(20))
    case = EXAMPLES["a caught failure and a kill"]
    assert simulate(case).entries == simulate(case).entries
