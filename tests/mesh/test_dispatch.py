"""Each link message is handled by one component, and a node that starts proves it."""

from __future__ import annotations

from typing import ClassVar

import pytest

from gossamer.mesh.base.dispatch import Handler, check_complete, join
from gossamer.mesh.base.messages import ApplicationMessage, LinkMessage, Probe, ProbeAck, kinds
from gossamer.mesh.base.wire import encode
from gossamer.transport.base import Lane


def nothing(*given: object) -> None:
    pass


def test_a_message_with_two_handlers_is_an_error() -> None:
    one: dict[type[LinkMessage], Handler] = {Probe: nothing, ProbeAck: nothing}
    with pytest.raises(TypeError, match=r"two .*ProbeAck"):
        join(one, {ProbeAck: nothing})


def test_a_message_without_a_handler_is_an_error() -> None:
    handled = set(kinds())
    check_complete(handled)
    with pytest.raises(TypeError, match=r"no .* Probe:"):
        check_complete(handled - {Probe})


def test_facts_of_a_class_are_not_sent() -> None:
    class Greeting(ApplicationMessage, frozen=True):
        purpose: ClassVar = "upkeep"
        text: str

    assert (Greeting.lane, Greeting.relayed) == (Lane.DIRECT, True)
    assert encode(Greeting("hi")) == b"\x91\xa2hi"
