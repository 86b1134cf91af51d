"""Who is asked: scores by hand, and laws over whatever was seen before."""

from __future__ import annotations

import asyncio
from collections import Counter
from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from gossamer import Agent, Node, NodeConfig, ScoreWeights
from gossamer.mesh.extensions.agents.load_balancer import SECOND, LoadBalancer, Provider
from gossamer.sim import World


def seen(
    balancer: LoadBalancer[str], key: str, ms: float, *, succeeded: bool = True, at: int, running: int = 0
) -> None:
    balancer.began(key)
    balancer.ended(key, at, took_ns=int(ms * 1e6), succeeded=succeeded, running=running)


def test_a_score_by_hand() -> None:
    """0.4 performance + 0.4 match + 0.2 free capacity."""
    balancer = LoadBalancer[str]()
    now = 100 * SECOND
    seen(balancer, "fast", 10, at=now)
    seen(balancer, "slow", 40, at=now)
    seen(balancer, "full", 10, at=now, running=8)
    scores = balancer.scores(
        [Provider("fast"), Provider("slow"), Provider("full", limit=10), Provider("half", 0.5)], now
    )
    assert {each.provider.key: each.total for each in scores} == pytest.approx({
        "fast": 1.0, "slow": 0.4 * 0.25 + 0.4 + 0.2, "full": 0.4 + 0.4 + 0.2 * 0.2, "half": 0.4 + 0.2 + 0.2,
    })  # fmt: skip
    assert scores[0].provider.key == "fast"


def test_failures_count_against_a_provider_and_are_forgotten() -> None:
    balancer = LoadBalancer[str]()
    for _ in range(20):
        seen(balancer, "broken", 1, succeeded=False, at=SECOND)
    both = [Provider("broken"), Provider("well")]
    assert balancer.scores(both, SECOND)[1].performance < 0.01
    seen(balancer, "well", 1, at=41 * SECOND)
    assert balancer.scores(both, 41 * SECOND)[1].performance > 0.99


def test_many_callers_do_not_all_choose_the_same() -> None:
    """A hundred callers who see the same three providers, nearly equally good."""
    chosen = Counter()
    for seed in range(100):
        balancer = LoadBalancer[str]()
        for key, ms in (("a", 10.0), ("b", 10.5), ("c", 11.0)):
            seen(balancer, key, ms, at=SECOND)
        chosen[balancer.choose([Provider(key) for key in "abc"], SECOND, Random(seed))] += 1
    assert max(chosen.values()) < 80 and len(chosen) >= 2


def test_a_slow_provider_loses_its_share_and_gets_it_back() -> None:
    balancer, rng, now = LoadBalancer[str](), Random(1), SECOND

    def share(ms: dict[str, float], calls: int) -> float:
        nonlocal now
        taken = Counter()
        for _ in range(calls):
            key = balancer.choose([Provider("a"), Provider("b")], now, rng)
            taken[key] += 1
            now += int(ms[key] * 1e6)
            seen(balancer, key, ms[key], at=now)
        return taken["a"] / calls

    assert 0.3 < share({"a": 10, "b": 10}, 200) < 0.7
    assert share({"a": 100, "b": 10}, 500) < 0.2
    now += 30 * SECOND
    assert 0.3 < share({"a": 10, "b": 10}, 400) < 0.7


def test_who_calls_rarely_mostly_gets_the_fast_one_and_tries_the_slow_one_again() -> None:
    balancer, rng, taken = LoadBalancer[str](), Random(1), Counter[str]()
    for minute in range(1, 201):
        now = minute * 60 * SECOND
        key = balancer.choose([Provider("fast"), Provider("slow")], now, rng)
        taken[key] += 1
        seen(balancer, key, {"fast": 10, "slow": 100}[key], at=now)
    assert 10 < taken["slow"] < 50


@given(
    st.lists(st.tuples(st.sampled_from("abcd"), st.floats(0.1, 1e4), st.booleans(), st.integers(0, 99)), max_size=30),
    st.integers(0, 10**6),
)
def test_each_provider_has_one_score_from_0_to_1_and_one_near_the_best_is_chosen(history, seed) -> None:
    balancer, now = LoadBalancer[str](), SECOND
    for key, ms, succeeded, running in history:
        now += SECOND
        seen(balancer, key, ms, succeeded=succeeded, at=now, running=running)
    providers = [Provider(key, limit=50) for key in "abcd"]
    scores = balancer.scores(providers, now)
    assert sorted(each.provider.key for each in scores) == list("abcd")
    assert all(0 <= part <= 1 + 1e-9 for each in scores for part in (each.total, each.performance, each.free))
    chosen = balancer.choose(providers, now, Random(seed))
    assert chosen == balancer.choose(providers, now, Random(seed))
    assert chosen in [each.provider.key for each in scores if each.total > scores[0].total - 0.1]


def test_weights_are_checked() -> None:
    with pytest.raises(ValueError, match="not all zero"):
        ScoreWeights(performance=0, match=0, free=0)


def test_a_node_scores_by_the_weights_of_its_config() -> None:
    agent = Agent("translator", max_concurrency=4)

    @agent.capability("translate", max_concurrency=4)
    async def translate() -> None:
        await asyncio.sleep(5)

    async def score_during_a_call(node: Node) -> float:
        node.add(agent)
        call = asyncio.ensure_future(node.call("translate"))
        await asyncio.sleep(1)
        (row,) = node.explain_call("translate")
        await call
        return row["score"]

    with World(seed=1) as world:
        (host,) = world.spawn(config=NodeConfig(score_weights=ScoreWeights(performance=0, match=1, free=4)))
        assert world.run_in(host, score_during_a_call(host.node)) == (1 + 4 * 0.75) / 5
