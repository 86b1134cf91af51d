"""A few seeds of the generated sagas. See ``__init__.py`` for many, and for a look at one."""

import pytest

from tests.mesh.extensions.tasks.sagas.laws import violations
from tests.mesh.extensions.tasks.sagas.services import Entry
from tests.mesh.extensions.tasks.sagas.story import History, run

pytestmark = pytest.mark.pure

# On 0.8, seed 5 leaves an effect, and 7 undoes one too early. In 114 and 126, undos wait for a former owner.
# In 176, a branch is cancelled while it waits for another one to replay its call. In 444, crashes hit an undo.
SEEDS = [5, *(pytest.param(seed, marks=pytest.mark.soak) for seed in (7, 114, 126, 176, 444, *range(10, 30)))]


@pytest.mark.parametrize("seed", SEEDS)
def test_no_once_repeats_and_exactly_the_failed_tasks_are_undone(seed, tmp_path):
    history = run(seed, tmp_path)
    assert not list(violations(history))


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.soak) for seed in range(1, 6))])
def test_a_saga_without_its_source_has_the_same_effects(seed, tmp_path):
    with_source = run(seed, tmp_path, as_bytecode=False)
    without = run(seed, tmp_path, as_bytecode=True)
    assert with_source.states == without.states
    assert effects(with_source) == effects(without)


def effects(history):
    return sorted((entry.key, entry.kind) for entry in history.entries if entry.kind in ("effect", "release"))


@pytest.mark.parametrize(
    ("state", "ledger", "law"),
    [
        ("completed", "a once, a effect, a once, a effect", "no once runs twice"),
        ("completed", "a once, a effect, a release", "no completed task is undone"),
        ("completed", "a booked", "no completed task lacks an effect"),
        ("canceled", "a once, a effect", "each effect is undone"),
        ("failed", "a once, a release, a effect", "an undo follows its effect"),
        ("failed", "a undo called, a once, b undo called, a release, b release", "undos run in reverse order"),
    ],
)
def test_each_law_notices_its_fault(state, ledger, law):
    lines = [line.split(" ", 1) for line in ledger.split(", ")]
    entries = [Entry(0.0, kind, f"order/{name}", "n1") for name, kind in lines]
    (found,) = violations(History("", False, entries, {"order": state}))
    assert found.startswith(f"[{law}]")
