"""The linearizability checker: beside trying every order, on long histories, and on recorded ones."""

from __future__ import annotations

import gzip
import json
import os
from dataclasses import replace
from pathlib import Path
from random import Random
from typing import Any

import pytest

from gossamer.sim.checkers.linearizability import NEVER, Answer, Model, Operation, linearizable, register

pytestmark = pytest.mark.pure


def opaque(state: Any, what: Any, result: Any, known: bool) -> tuple[Any] | None:
    """A register, of which the checker knows as little as of a user's model."""
    return register(state, what, result, known)


def queue(state: tuple[int, ...], what: Any, result: Any, known: bool) -> tuple[Any] | None:
    """A model with unlimited states, in which a write depends on the state: ``write`` appends, ``read`` removes."""
    if what[0] != "read":
        return ((*state, what[-1]),)
    return (state[1:],) if not known or result == (state[0] if state else None) else None


def explained(history: list[Operation], model: Model, state: Any) -> bool:
    """By trying every order."""
    return all(each.end == NEVER for each in history) or any(
        explained(history[:at] + history[at + 1 :], model, after[0])
        for at, each in enumerate(history)
        if all(other.end >= each.call for other in history)
        and (after := model(state, each.what, each.result, each.end < NEVER))
    )


def recorded(rng: Random, count: int, *, clients: int, values: int | None, open_share: float) -> list[Operation]:
    """What the clients of a correct register see. With ``values=None`` each write has a value of its own."""
    history, running, state, written = [], dict[int, tuple[int, Any, list[Any]]](), None, [0]
    for now in range(3 * count):
        if (client := rng.randrange(clients)) not in running:
            new, old = (now, rng.choice(written[-3:])) if values is None else rng.choices(range(values), k=2)
            running[client] = now, rng.choice([("read",), ("write", new), ("cas", old, new)]), []
            continue
        _, what, result = running[client]
        if rng.random() < open_share / 2:  # before or after its effect
            history.append(Operation(running.pop(client)[0], what))
        elif result:
            history.append(Operation(running.pop(client)[0], what, result[0], now))
        else:
            result.append(state if what[0] == "read" else state == what[1] if what[0] == "cas" else None)
            (state,) = register(state, what, None, False) or ()
            written.append(state)
    return history + [Operation(call, what) for call, what, _ in running.values()]


def small(rng: Random) -> list[Operation]:
    """Operations with any results, of which about a third are open. Equal times are common."""
    history, values = [], range(rng.randint(2, 4))
    for _ in range(rng.randint(0, 8)):
        call, (old, new) = rng.randrange(12), rng.choices(values, k=2)
        what = rng.choice([("read",), ("read",), ("write", new), ("write", new), ("cas", old, new)])
        result = {"read": old, "write": None, "cas": rng.random() < 0.5}[what[0]]
        is_open = rng.random() < (0.1 if what[0] == "read" else 0.5)
        history.append(
            Operation(call // 2, what) if is_open else Operation(call, what, result, call + rng.randrange(4))
        )
    return history


@pytest.mark.parametrize("count", [700, pytest.param(100_000, marks=pytest.mark.soak)])
@pytest.mark.parametrize(("model", "state"), [(register, None), (register, 0), (opaque, 0), (queue, ())])
def test_it_agrees_with_trying_every_order(model: Model, state: Any, count: int) -> None:
    answers = []
    for seed in range(count):
        history = small(Random(seed))
        answers.append(linearizable(history, model, state))
        assert answers[-1] is (Answer.YES if explained(history, model, state) else Answer.NO), history
        assert bool(answers[-1]) == (answers[-1] is Answer.YES)
    assert count / 5 < answers.count(Answer.YES) < count * 4 / 5


@pytest.mark.parametrize("model", [register, opaque])
@pytest.mark.parametrize(("writes", "answer"), [(9, Answer.NO), (10, Answer.YES)])
def test_an_open_write_takes_effect_at_most_once(model: Model, writes: int, answer: Answer) -> None:
    history = [Operation(0, ("write", "open"))] * writes
    for at in range(10, 110, 10):
        history += [Operation(at, ("write", at), None, at + 1), Operation(at + 2, ("read",), "open", at + 3)]
    assert linearizable(history, model, steps_max=1000) is answer


@pytest.mark.parametrize("values", [5, None])
def test_a_long_history_with_many_open_operations_is_decided(values: int | None) -> None:
    history = recorded(Random(1), 1000, clients=10, values=values, open_share=0.2)
    assert sum(each.end == NEVER for each in history) > 150
    assert linearizable(history) is Answer.YES
    late = max(at for at, each in enumerate(history) if each.what == ("read",) and each.end < NEVER)
    stale = next(each.result for each in history if each.what == ("read",) and each.result) if values is None else None
    history[late] = replace(history[late], result=stale)
    assert linearizable(history) is Answer.NO


def test_operations_and_results_need_no_hash() -> None:
    history = [Operation(0, ["write", frozenset("a")], None, 1), Operation(2, ["read"], {"a"}, 3)]
    assert linearizable(history) is Answer.YES
    assert linearizable([*history, Operation(4, ["read"], ["b"], 5)]) is Answer.NO


def test_an_operation_that_a_register_does_not_have_is_refused() -> None:
    with pytest.raises(ValueError, match="no operation"):
        linearizable([Operation(0, ("add", 1))])


def test_a_search_that_costs_too_much_answers_unknown() -> None:
    wide = [Operation(0, ("write", each), None, 100) for each in range(14)]
    wide.append(Operation(101, ("read",), 99, 102))
    assert linearizable(wide, opaque, steps_max=1000) is Answer.UNKNOWN
    assert not Answer.UNKNOWN
    assert linearizable(wide[:6] + wide[-1:], opaque) is Answer.NO


@pytest.mark.parametrize("model", [register, opaque])
def test_histories_of_etcd_get_their_published_verdicts(model: Model) -> None:
    """Recorded with Jepsen. Histories and verdicts are the test data of Porcupine (Anish Athalye, MIT licence), as one
    JSON object. They are not part of this repository."""
    if not (path := os.environ.get("GOSSAMER_JEPSEN_HISTORIES")):
        pytest.skip("set GOSSAMER_JEPSEN_HISTORIES to the file histories.json.gz")
    cases = json.loads(gzip.decompress(Path(path).read_bytes()))
    assert cases
    for name, case in cases.items():
        history = [
            Operation(each["call"], tuple(each["what"]), each["result"], NEVER if each["end"] is None else each["end"])
            for each in case["operations"]
        ]
        assert linearizable(history, model) is (Answer.YES if case["linearizable"] else Answer.NO), name
