"""The fast path for a task with an idempotency key: checks that its id is unused while creating its record.

Two keepers check the id while they store the record. All other members are searched before, which on three nodes is
only this one. The two are asked in turn, so the record has no majority until every member has found the id unused. The
first keeper is never asked first. So it knows that the record has won, and grants the first ballot.

Anything unusual ends this attempt, and the caller then searches all members.
"""

from collections.abc import Collection, Sequence

from msgspec.structs import replace

from gossamer.mesh.extensions.records.client import Client
from gossamer.mesh.extensions.records.log import code_of, extended
from gossamer.mesh.extensions.records.wire import Answer, Code, Config, Create, Find, Header, Line, Place, Withdraw


def shows_unused(found: Answer) -> bool:
    """Whether this answer to a ``Find`` leaves no doubt that its member knows of no such record."""
    return found.code is Code.DONE and not (found.found or found.has_old or found.successors)


async def create_in_turn(client: Client, place: Place, lines: Sequence[Line], head: bytes) -> tuple[Header, int] | None:
    """Return the new record and its number of copies, or None if it may have no majority. Raises ``Closed``."""
    members = client.members
    header = extended(Header(place.key, Config(place.keepers)), lines, head)
    # This node comes last, since a search of its copies takes no request.
    opener, decider, last = sorted(place.keepers, key=lambda keeper: (keeper == members.me, keeper == place.keepers[0]))
    others = [member for member in members.present() if member not in (opener, decider)]
    if not await _is_unused(client, header.id, others):
        return None

    request = Create(place.key, header.config, list(lines), head, is_unique=True, is_search=True)
    if await _ask(client, opener, request) is not Code.DONE:
        return None
    request = replace(request, is_seconded=True)
    code = await _ask(client, decider, request)
    if code is not Code.DONE:
        # Without an answer the record may have its majority. It stays, and the caller's search finds it.
        if code is not None:
            await client.ask(opener, Withdraw(place.key, unless_claimed=True))
        return None
    has_third_copy = await _ask(client, last, replace(request, is_search=False)) is Code.DONE
    return header, 2 + has_third_copy


async def _is_unused(client: Client, id: str, members: Collection[bytes]) -> bool:
    answers = await client.poll(members, Find(id), lambda so_far: not all(map(shows_unused, so_far.values())))
    return all(code_of(member, answers) is Code.DONE and shows_unused(answers[member]) for member in members)


async def _ask(client: Client, keeper: bytes, request: Create) -> Code | None:
    answer = await client.ask(keeper, request)
    return None if answer is None else answer.code
