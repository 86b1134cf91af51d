"""Each public error survives ``pickle`` and ``copy``, as process pools need."""

from __future__ import annotations

import copy
import inspect
import pickle
from annotationlib import Format
from typing import Any

import pytest

import gossamer
import gossamer.crdt
from gossamer import CannotListen, MeshError
from gossamer.transport.identity import NodeId

NODE = NodeId(bytes(32))
SAMPLES = {  # by a word of the annotation
    "Sequence[NodeId]": [NODE], "Mapping": {}, "Sequence": [], "tuple": (), "NodeId": NODE, "int": 2, "float": 1.5,
}  # fmt: skip
EXPORTED = [getattr(module, name) for module in (gossamer, gossamer.crdt) for name in module.__all__]
ERRORS = [*dict.fromkeys(each for each in EXPORTED if isinstance(each, type) and issubclass(each, BaseException))]


def sample(cls: Any) -> BaseException:
    if not inspect.isfunction(cls.__init__):
        return cls("a text")
    needed = [
        each
        for each in inspect.signature(cls, annotation_format=Format.STRING).parameters.values()
        if each.default is each.empty
    ]
    values = {it.name: next((SAMPLES[word] for word in SAMPLES if word in it.annotation), it.name) for it in needed}
    return cls(**values)


@pytest.mark.parametrize("duplicate", [copy.copy, copy.deepcopy, lambda error: pickle.loads(pickle.dumps(error))])
def test_a_copy_has_the_class_the_text_and_the_fields(duplicate: Any) -> None:
    assert len(ERRORS) > 40 and MeshError in ERRORS
    for error in [*map(sample, ERRORS), CannotListen(98, "in use", "a path")]:
        error.add_note("a note")
        again = duplicate(error)
        assert (type(again), str(again), again.args, vars(again)) == (type(error), str(error), error.args, vars(error))
        assert getattr(again, "errno", None) == getattr(error, "errno", None)
