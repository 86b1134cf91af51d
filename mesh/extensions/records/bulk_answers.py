"""Serves the batched requests of ``bulk``: finds each local copy by its fingerprint, and applies the request."""

from collections.abc import Awaitable, Callable
from contextlib import suppress

from gossamer.mesh.base.errors import StorageFault
from gossamer.mesh.extensions.records.departure import Departure
from gossamer.mesh.extensions.records.fingerprints import Fingerprint, content_sum, digest, unpack
from gossamer.mesh.extensions.records.store import RecordStore
from gossamer.mesh.extensions.records.wire import (
    DIFFERENT,
    OUT_OF_STEP,
    Answer,
    Append,
    Claim,
    Code,
    Commit,
    Fetch,
    Header,
    KeeperRequest,
    Kind,
    Line,
    Many,
    Phase,
    Row,
    Tail,
)

TAIL_LINES_MAX = 6  # three changes of keepers
TAILS_MAX = 64  # in one answer, so that it fits into a message


class BulkAnswers:
    """Answers ``Survey`` and ``Many``. The caller holds the lock of the keeper."""

    def __init__(self, store: RecordStore, departure: Departure) -> None:
        self._store = store
        self._departure = departure

    def _row(self, fingerprint: Fingerprint) -> Row | None:
        """Return the copy here, unless it is missing or seen to have other entries."""
        row = self._store.open.get(self._store.keys_by_sum.get(fingerprint.key_sum, ""))
        return row if row is not None and content_sum(row.header) == fingerprint.content_sum else None

    async def survey(self, fingerprints: bytes) -> Answer:
        tails: dict[Tail, int] = {}
        results = []
        for fingerprint in unpack(fingerprints):
            row = self._row(fingerprint)
            if row is None or len(tails) == TAILS_MAX:
                results.append(DIFFERENT)
                continue
            tail = await self._tail(row, fingerprint)
            results.append(OUT_OF_STEP if tail is None else tails.setdefault(tail, len(tails)))
        return Answer(Code.DONE, results=tuple(results), tails=tuple(tails))

    async def _tail(self, row: Row, fingerprint: Fingerprint) -> Tail | None:
        """Return what this copy has beyond the fingerprinted one, if that is no more than changes of keepers."""
        header = row.header
        promised = header.promised if header.is_contested else 0
        uncommitted = header.seq - header.committed
        if digest(header, header.seq, header.term) == fingerprint.digest:
            return Tail((), promised, uncommitted)
        lines: tuple[Line, ...] = ()
        with suppress(StorageFault):
            for seq in range(header.seq, 0, -1):
                line = await self._store.line(row, seq)
                if lines and digest(header, seq, line.term) == fingerprint.digest:
                    return Tail(lines, promised, uncommitted)
                if line.kind not in (Kind.CONFIG, Kind.EMPTY) or len(lines) == TAIL_LINES_MAX:
                    break
                lines = (line, *lines)
        return None

    async def apply(
        self, many: Many, ask: Callable[[KeeperRequest], Awaitable[Answer]], check: Callable[[str], object]
    ) -> Answer:
        """``check`` is called with the key of each copy that may lack a change of keepers."""
        if many.phase is Phase.CLAIM and self._departure.abstains(many.config):
            return Answer(Code.REFUSED)
        results: list[int] = []
        for fingerprint in unpack(many.marks):
            row = self._row(fingerprint)
            if row is None:
                results.append(DIFFERENT)
            elif digest(row.header, row.header.seq, row.header.term) != fingerprint.digest:
                results.append(OUT_OF_STEP)
                check(row.header.key)
            else:
                answer = await ask(_request_for(row.header, many))
                results.append(answer.code)
        return Answer(Code.DONE, results=tuple(results))


def _request_for(header: Header, many: Many) -> KeeperRequest:
    match many.phase:
        case Phase.PREPARE:
            return Fetch(header.key, header.config.members, is_new=True)
        case Phase.CLAIM:
            return Claim(header.key, many.ballot)
        case Phase.APPEND:
            return Append(header.key, header.seq, header.term, [many.line])
        case Phase.COMMIT:
            return Commit(header.key, header.seq, header.term)
