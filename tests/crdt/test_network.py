"""Every type, and all together, in a network that loses, repeats and reorders, among nodes that fold and come back."""

from __future__ import annotations

import random

import pytest

from gossamer.crdt import Document
from gossamer.crdt.sequence.purge import Purge
from gossamer.crdt.types.bounded import ForgetBounded
from gossamer.crdt.types.counter import Forget
from gossamer.crdt.types.remove_wins_set import Settle
from tests.crdt.network import ALL, Network
from tests.crdt.old_rounds import OldDocument
from tests.crdt.oracle import KINDS
from tests.crdt.removals import FORGETFUL
from tests.document_actions import PATHS

FORGETTING = (Forget, ForgetBounded, Purge, Settle)


def go(kind: str, seed: int, steps: int, forgetful: bool = False, document: type[Document] = Document) -> Network:
    rng = random.Random(f"{kind} {seed}")
    if kind == "all":
        network = Network(rng, ALL, PATHS, replicas=rng.choice((2, 3, 4)), forgetful=forgetful, document=document)
    else:
        also = {"bounded": ("transfer",), "list": ("inside",) * 9}.get(kind, ())
        network = Network(
            rng,
            (*(kind,) * 9, *also, "delete"),
            (("m", "x"), ("k",)),
            replicas=3,
            forgetful=forgetful,
            document=document,
        )
        if kind in ("list", "text"):  # enough to move and to remove
            verbs = ("insert", "object") if kind == "list" else ("insert",)
            begin = [(verbs[at % len(verbs)], 0, at % 5) for at in range(6)]
            network.begin([(kind, path, each) for path in (("m", "x"), ("k",)) for each in begin])
    network.run(steps)
    network.settle()
    return network


@pytest.mark.parametrize("kind", [*KINDS, "all", "all", "all"])
def test_whatever_happens_each_shows_what_it_has_seen(kind: str) -> None:
    happened: set[str] = set()
    for seed in range(8):
        happened |= go(kind, seed, 60).happened.keys()
    assert happened >= {"_write", "_arrive", "_repair", "_fold", "_send_snapshot", "_restart", "_return"}


@pytest.mark.slow
@pytest.mark.parametrize("kind", [*(kind for kind in FORGETFUL if kind != "inside"), "all"])
@pytest.mark.parametrize("document", [Document, OldDocument])
def test_what_is_forgotten_and_whose_log_is_closed_changes_nothing_that_shows(
    kind: str, document: type[Document]
) -> None:
    happened: dict[str, int] = {}
    gone = 0
    for seed in range(6):
        network = go(kind, seed, 80, forgetful=True, document=document)
        happened |= network.happened
        gone += sum(isinstance(op, FORGETTING) for each in network.history.changes for op in each.ops)
    assert happened.keys() >= {"_collect", "_ask", "_retire"}
    assert bool(gone) is (document is OldDocument or kind in ("bounded", "counter", "list", "all"))


def test_halves_that_have_closed_logs_and_folded_unite_by_the_snapshot_of_an_open_log() -> None:
    go("set-remove-wins", 153, 120, forgetful=True, document=OldDocument)


@pytest.mark.soak
@pytest.mark.timeout(3000)
@pytest.mark.parametrize("kind", [*KINDS, "all"])
def test_for_long(kind: str) -> None:
    for seed in range(100, 500 if kind == "all" else 200):
        go(kind, seed, 120)
        for document in (Document, OldDocument):
            go(kind, seed, 120, forgetful=True, document=document)
