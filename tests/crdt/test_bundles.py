"""After many actors wrote at once, one change stands for all of theirs."""

from hypothesis import given, settings
from hypothesis import strategies as st

from gossamer.crdt import Change, Document
from gossamer.crdt.engine.writer import CAUSES_FEW


@settings(max_examples=20)
@given(others=st.integers(CAUSES_FEW - 1, CAUSES_FEW + 3), order=st.randoms(use_true_random=True))
def test_a_change_names_few_actors_and_still_waits_for_all_that_it_saw(others, order):
    made = []
    docs = [Document(f"a{n:02}", on_change=lambda each: made.append(each.encode())) for n in range(others + 1)]

    def all_do(act):
        made.clear()
        for doc in docs:
            act(doc)
        changes = [Change.decode(raw) for raw in made]
        for doc in docs:
            doc.apply(order.sample(changes, len(changes)))
        return changes

    first = all_do(lambda doc: doc.counter("first").increment())
    bundles = all_do(Document.bundle_causes)
    assert len(bundles) == (others > CAUSES_FEW) and not all_do(Document.bundle_causes)
    second = all_do(lambda doc: doc.counter("second").increment())
    assert max(len(each.deps) for each in second) == (1 if bundles else others)

    late, missing = Document("late"), first.pop(order.randrange(len(first)))
    late.apply([*second, *bundles, *first])
    assert late.value == {"first": others}
    late.apply([missing])
    assert {doc.digest() for doc in docs} == {late.digest()}
