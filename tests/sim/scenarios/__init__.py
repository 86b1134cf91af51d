"""gossamer's own scenarios. To run one: ``gossamer sim run tests/sim/scenarios/FILE.py::NAME``."""

from gossamer.sim.scenario import scenarios_of


def by_name():
    """Return these scenarios and the built-in ones."""
    return scenarios_of("gossamer.sim.scenarios", __name__)


def find(name):
    return by_name()[name]
