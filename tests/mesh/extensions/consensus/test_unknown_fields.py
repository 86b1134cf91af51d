"""``kv.update`` by old code keeps what new code has written. The oracle is the same update by the new code."""

import copy
from collections.abc import Callable
from dataclasses import dataclass, make_dataclass, replace
from functools import partial
from random import Random
from typing import Any

import attrs
import msgspec
import pydantic
import pytest
from typing_extensions import TypedDict

from gossamer import Node, ValueRefused
from gossamer.mesh.extensions.consensus.recipes.unknown_fields import UnknownFields
from gossamer.mesh.extensions.consensus.recipes.values import decode_value, encode_value

KINDS: dict[str, Callable[[str, dict[str, Any]], Any]] = {
    "dataclass": lambda name, fields: make_dataclass(name, fields.items()),
    "struct": lambda name, fields: msgspec.defstruct(name, fields.items(), rename="pascal"),
    "array": lambda name, fields: msgspec.defstruct(name, fields.items(), array_like=True, tag=True),
    "attrs": lambda name, fields: attrs.make_class(name, {key: attrs.field(type=cls) for key, cls in fields.items()}),
    "pydantic": lambda name, fields: pydantic.create_model(name, **{key: (cls, ...) for key, cls in fields.items()}),
    "pydantic dataclass": lambda name, fields: pydantic.dataclasses.dataclass(make_dataclass(name, fields.items())),
    "typed dict": TypedDict,
}


def updated(raw: bytes, cls: Any, function: Callable[[Any], Any]) -> bytes:
    old = decode_value("key", raw, cls)
    unknown = UnknownFields(raw, old)
    new = function(old)
    return unknown.add_to(encode_value(new, cls), new)


def fields(model: Any) -> dict[str, Any]:
    names = getattr(model, "__struct_fields__", None)
    return model if isinstance(model, dict) else {name: getattr(model, name) for name in names or vars(model)}


def edit(job: Any, seed: int) -> Any:
    """Change a job as a program would that knows no ``owner``."""
    rng = Random(seed)

    def counted(step: Any) -> Any:
        if rng.random() < 0.5:
            return type(step)(**fields(step) | {"runs": fields(step)["runs"] + 100})
        step.update(runs=100) if isinstance(step, dict) else setattr(step, "runs", 100)
        return step

    parts = dict(fields(job))
    steps = parts["steps"]
    match rng.choice(["each", "one", "shuffle", "filter", "move", "rename", "copy"]):
        case "each":
            parts["steps"] = [counted(step) for step in steps]
        case "one":
            steps[1] = counted(steps[1])
            del steps[rng.randrange(len(steps))]
        case "shuffle":
            rng.shuffle(steps)
        case "filter":
            parts["steps"] = [counted(step) for step in steps if rng.random() < 0.6]
        case "move":
            parts["by_name"]["moved"] = steps.pop(0)
            steps.append(parts["by_name"].pop("x"))
        case "rename":
            parts["by_name"] = {"y": parts["by_name"]["x"]}
        case "copy":
            parts = copy.deepcopy(parts)
            parts["steps"].reverse()
    parts["last"] = counted(parts["last"])
    return type(job)(**parts)


@pytest.mark.parametrize("kind", KINDS)
def test_old_code_updates_a_value_as_new_code_would(kind: str) -> None:
    def models(added: dict[str, Any]) -> tuple[Any, Any]:
        step = KINDS[kind]("Step", {"name": str, "runs": int} | added)
        return step, KINDS[kind]("Job", {"steps": list[step], "by_name": dict[str, step], "last": step | None} | added)

    _, old_job = models({})
    step, new_job = models({"owner": str})
    steps = [step(name=name, runs=1, owner=f"of {name}") for name in "abcdxz"]
    raw = encode_value(new_job(steps=steps[:4], by_name={"x": steps[4]}, last=steps[5], owner="ann"), new_job)
    for seed in range(60):
        expected = edit(decode_value("key", raw, new_job), seed)
        assert decode_value("key", updated(raw, old_job, partial(edit, seed=seed)), new_job) == expected, seed


@dataclass(frozen=True)
class Step:
    name: str
    runs: int = 0


def stored(*names: str) -> bytes:
    return msgspec.msgpack.encode([{"name": name, "runs": at, "owner": name} for at, name in enumerate(names)])


def owners(raw: bytes) -> dict[str, str | None]:
    return {step["name"]: step.get("owner") for step in msgspec.msgpack.decode(raw)}


def test_a_new_item_inherits_nothing() -> None:
    raw = updated(stored("a", "b"), list[Step], lambda steps: [*steps[1:], Step("c", 7)])
    assert owners(raw) == {"b": "b", "c": None}


def test_the_items_of_a_set_keep_their_fields() -> None:
    raw = updated(stored(*"abcdef"), frozenset[Step], lambda steps: steps - {Step("a")} | {Step("z", 9)})
    assert owners(raw) == {name: name for name in "bcdef"} | {"z": None}


def test_the_order_of_a_set_decides_nothing() -> None:
    for number in range(50):  # each has another order
        first, second, third = (f"{letter}{number}" for letter in "abc")
        raw = stored(first, second)
        for added, owner in ((Step(third, 9), None), (Step(first, 9), first)):
            changed = updated(raw, frozenset[Step], partial(frozenset.__xor__, frozenset({Step(first), added})))
            assert owners(changed) == {second: second, added.name: owner}


def test_an_item_that_may_be_new_or_moved_is_refused() -> None:
    with pytest.raises(ValueRefused, match="in place"):
        updated(stored("a", "b"), list[Step], lambda steps: [steps[1], replace(steps[0], runs=5)])


def test_another_class_of_a_union_inherits_nothing() -> None:
    waiting, done = (msgspec.defstruct(name, [], tag=True) for name in ("Waiting", "Done"))
    raw = updated(msgspec.msgpack.encode({"type": "Waiting", "since": 5}), waiting | done, lambda _: done())
    assert msgspec.msgpack.decode(raw) == {"type": "Done"}


def test_an_alias_does_not_bring_an_old_value_back() -> None:
    class Job(pydantic.BaseModel, populate_by_name=True):
        run_count: int = pydantic.Field(alias="runCount")

    raw = updated(msgspec.msgpack.encode({"runCount": 1, "owner": "ann"}), Job, lambda _: Job(run_count=2))
    assert msgspec.msgpack.decode(raw) == {"run_count": 2, "owner": "ann"}


def test_a_blocking_update_keeps_a_field_and_put_drops_it(tmp_path) -> None:
    with Node("ann", data=tmp_path, listen="127.0.0.1:0", discovery=False) as node:
        node.voters.found("ann")
        node.kv("jobs").put("backup", {"name": "a", "runs": 1, "owner": "ann"})
        jobs = node.kv("jobs", values=Step)
        assert jobs.update("backup", lambda step: replace(step, runs=2)) == Step("a", 2)
        assert node.kv("jobs").get("backup") == {"name": "a", "runs": 2, "owner": "ann"}
        jobs.put("backup", jobs.get("backup"))
        assert node.kv("jobs").get("backup") == {"name": "a", "runs": 2}
