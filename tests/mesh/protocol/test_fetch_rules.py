"""What one node requests, serves and announces, also after a link was replaced or a log has shrunk."""

from __future__ import annotations

from random import Random

import pytest

from gossamer.mesh.base.messages import Digest, Graft, IHave, Vector, Want
from gossamer.mesh.protocol import effects as fx
from gossamer.transport.base import MILLISECOND
from tests.mesh.protocol.test_member_rules import sent
from tests.mesh.protocol.test_repair import ANN, BOB, Lab, haves, head, slot, told, wants

LOG = slot(1)
OTHER_DIGEST = Digest(b"x" * 16, ask=False)


def relink(lab, peer):
    return lab.do(fx.LinkClosed(peer.id, "replaced")) + lab.do(fx.LinkUp(peer.id, MILLISECOND))


def test_all_that_linked_peers_have_claimed_is_fetched_although_requests_are_lost():
    peers = {each.id: each for each in (ANN, BOB)}
    for seed in range(40):
        rng = Random(seed)
        lab = Lab({}, ANN, BOB)
        mine = dict.fromkeys(map(slot, range(3)), 0)
        theirs = {peer: dict(mine) for peer in peers}

        def deliver(effects, loss, lab=lab, mine=mine, theirs=theirs, rng=rng):
            for peer, at, after in wants(effects):
                assert after <= mine[at] and after < theirs[peer][at]
                upto = rng.randint(after + 1, theirs[peer][at]) if loss else theirs[peer][at]
                if rng.random() >= loss and upto > mine[at]:
                    first, mine[at] = mine[at] + 1, upto
                    deliver(lab.do(fx.Held(at, first, head(upto), peer, 100)), loss)

        for _ in range(10):
            peer, at = rng.choice([ANN, BOB]), rng.choice([*mine])
            how = rng.choice(["ihave", "vector", "gap", "link", "wait"])
            if how == "wait":
                effects = lab.wait(rng.choice([30, 300]), keep_alive=(ANN, BOB))
            elif how == "link":  # it may have lost its disk meanwhile
                theirs[peer.id] = dict.fromkeys(mine, 0)
                effects = relink(lab, peer)
            elif how == "gap":
                first = theirs[peer.id][at] = max(mine[at] + 1, theirs[peer.id][at]) + 1
                effects = lab.do(fx.Gap(peer.id, at, first))
            else:
                theirs[peer.id][at] += rng.randint(1, 2)
                entries = haves({at: theirs[peer.id][at]})
                effects = lab.hear(peer, IHave(entries) if how == "ihave" else Vector(entries, whole=False))
            deliver(effects, 0.5)
        for _ in range(40):
            if all(mine[at] >= vector[at] for vector in theirs.values() for at in mine):
                break
            deliver(lab.wait(300, keep_alive=(ANN, BOB)), 0)
        else:
            pytest.fail(f"seed {seed}: {mine} lacks some of {theirs}")
        assert not wants(lab.wait(600, keep_alive=(ANN, BOB)))
        assert not any(lab.stack.repair.explain()[key] for key in ("lacking", "asked", "queued"))


@pytest.mark.parametrize("request_type", [Want, Graft])
def test_a_request_is_served_exactly_if_this_node_has_more(request_type):
    for after in range(5):
        effects = Lab({LOG: 3}, ANN).hear(ANN, request_type(LOG.stream, LOG.origin, after))
        assert [each for each in effects if isinstance(each, fx.Serve)] == [fx.Serve(ANN.id, LOG, after)] * (after < 3)


def test_a_new_link_is_told_every_log_whatever_its_peer_had_before():
    held = {LOG: 3, slot(2): 1}
    lab = Lab(held, ANN)
    lab.hear(ANN, Vector(haves(held), whole=True))
    lab.hear(ANN, Digest(lab.stack.logs.digest(), ask=False))
    assert sent(relink(lab, ANN), Digest) == [(ANN.id, Digest(lab.stack.logs.digest(), ask=False))]
    assert told(lab.hear(ANN, OTHER_DIGEST)) == haves(held)


def test_digests_that_keep_differing_bring_the_whole_vector_again_and_again():
    lab = Lab({LOG: 3}, ANN)
    lab.hear(ANN, Vector(haves({LOG: 3}), whole=True))
    for _ in range(3):
        assert told(lab.hear(ANN, OTHER_DIGEST)) == []
        assert told(lab.hear(ANN, OTHER_DIGEST)) == haves({LOG: 3})


def test_a_digest_tells_apart_every_position_and_history():
    lab = Lab({})
    digests = {lab.stack.logs.digest()}
    for at, position in ((LOG, head(1)), (LOG, head(2)), (LOG, head(2, b"other")), (slot(2), head(1))):
        lab.do(fx.Held(at, 0, position, None, 0))
        digests.add(lab.stack.logs.digest())
    assert len(digests) == 5


@pytest.mark.parametrize("how", ["refused push", "snapshot", "snapshot before leaving"])
def test_what_could_not_be_pushed_is_announced(how):
    lab = Lab({}, ANN)
    if how == "refused push":
        lab.do(fx.Held(LOG, 1, head(1), None, 100))
        effects = lab.do(fx.PushRefused(ANN.id, LOG, head(1)))
    else:
        effects = lab.do(fx.Held(LOG, 0, head(1), None, 0))
    effects += lab.do(fx.Leave()) if how.endswith("leaving") else lab.wait(100)
    assert sent(effects, IHave) == [(ANN.id, IHave(haves({LOG: 1})))]


def test_a_forked_log_is_neither_requested_nor_compared_and_the_others_still_are():
    lab = Lab({LOG: 1, slot(2): 1}, ANN)
    lab.hear(ANN, IHave(haves({LOG: 2})))
    lab.do(fx.Forked(LOG.origin))
    assert lab.stack.logs.digest() == Lab({slot(2): 1}).stack.logs.digest()
    effects = lab.hear(ANN, Vector(haves({LOG: 3, slot(2): 2}), whole=True)) + lab.wait(100)
    assert wants(effects) == [(ANN.id, slot(2), 1)]
