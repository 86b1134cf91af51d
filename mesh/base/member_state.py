"""The state of a member, as applications read it. ``mesh/protocol/members.py`` has the rules by which it changes."""

from typing import Literal, TypeAlias

MemberState: TypeAlias = Literal["alive", "suspect", "down", "left"]
