"""Answers still compare and count as members of an enum. `if failure:` still tells a failed result from None."""

from collections import Counter

from gossamer.sim import Answer, linearizable, scenario, swarm


@scenario
def fails(world):
    raise AssertionError("a bug")


if __name__ == "__main__":
    assert linearizable([]) is Answer.YES and linearizable([])
    assert Counter([Answer.NO, Answer.NO, Answer.UNKNOWN])[Answer.NO] == 2
    assert Answer("not linearizable") is Answer.NO and len(Answer) == 3
    assert next((outcome for outcome in map(fails.run, range(2)) if outcome.error), None)
    assert next((result for result in swarm(f"{__file__}::fails", range(2)) if result.broke), None)
