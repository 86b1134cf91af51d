"""Sends the records of a file to a node while the file is read.

The node writes nothing before the upload has ended. So a problem in the last row only has to break off the upload.
"""

from collections.abc import Iterator
from contextlib import closing, contextmanager
from itertools import chain
from pathlib import Path
from tempfile import TemporaryFile
from typing import IO, Any, Literal

import click
from msgspec.msgpack import Encoder

from gossamer.crdt.core.value import Value, unpack
from gossamer.crdt.table_files.problems import BadFile, Problem
from gossamer.crdt.table_files.reading import ImportedTable
from gossamer.crdt.table_files.source import BLOCK_BYTES
from gossamer.mesh.cli.input.import_ids import ImportIds
from gossamer.mesh.cli.output.printer import complain
from gossamer.mesh.cli.output.progress import ProgressLine
from gossamer.mesh.control.errors import ConnectionLost, ControlError
from gossamer.mesh.control.machine.connection import Client
from gossamer.mesh.control.session import PART_BYTES

type Mode = Literal["add", "update", "missing"]

REQUESTS: dict[Mode, str] = {"add": "table-import", "update": "table-update", "missing": "table-import-missing"}
DUPLICATE_REMEDY = "change the value, or allow duplicates with --no-unique"
RESUME_REMEDY = "run the command again, which adds no row twice"
PIPE_BYTES_MAX = 16 << 30  # more than a node accepts of usual rows; an endless pipe must not fill the disk

_encode = Encoder().encode


@contextmanager
def seekable(file: Path) -> Iterator[IO[bytes]]:
    """Open ``file`` for several passes. Standard input and pipes are copied to a temporary file. Raises ``BadFile``."""
    with click.open_file(str(file), "rb") as stream:
        if str(file) != "-" and file.is_file():
            yield stream
            return
        with TemporaryFile() as copy:
            while block := stream.read(BLOCK_BYTES):
                copy.write(block)
                if copy.tell() > PIPE_BYTES_MAX:
                    raise BadFile([Problem(f"the input is larger than {PIPE_BYTES_MAX >> 30} GiB", "split it")])
            yield copy


@contextmanager
def explaining_disk_errors(source: str) -> Iterator[None]:
    """Report disk errors as problems with ``source``. A full disk would otherwise be blamed on standard output."""
    try:
        yield
    except OSError as failed:
        remedy = "nothing was written; check the file, and the free space for temporary files (TMPDIR)"
        raise ControlError(f"{source}: {failed.strerror or failed}", remedy) from None


def look_up(client: Client, space: str, table: str, ids: list[str]) -> dict[str, Value]:
    """The stored records among ``ids``."""
    parts = client.stream("table-look-up", space=space, table=table, ids=ids)
    return dict(unpack(pair) for part in parts for pair in part)


class TableUpload:
    """Uploads ``content`` for one import. ``source`` names it in errors, and ``reading`` shows the progress.

    In the mode "add", the rows get ``new_ids``. If that is None, the node chooses ids, and no run can resume.
    """

    def __init__(
        self, content: ImportedTable, source: str, reading: ProgressLine, mode: Mode, new_ids: ImportIds | None
    ) -> None:
        self._content = content
        self._source = source
        self._reading = reading
        self._mode: Mode = mode if new_ids is None else "missing"
        self._new_ids = new_ids
        self._stage = "sending"  # then "sent", and then those of the node

    def send(self, client: Client, request: dict[str, Any]) -> dict[str, Any]:
        """Return the numbers of ``added`` and ``replaced`` records. Raises ``BadFile``."""
        remedy = "check the table before you import again" if self._mode == "add" else RESUME_REMEDY
        try:
            answer = self._exchange(client, request)
        except KeyboardInterrupt:
            self._reading.close()
            if self._stage == "writing":
                complain("the node has begun to write, and finishes the import")
            elif self._stage == "sending" or request["dry_run"]:
                complain("nothing was written")
            else:
                complain("the node writes all rows or none", remedy)
            raise
        except ConnectionLost as lost:
            if self._stage == "sending" or request["dry_run"]:
                raise ConnectionLost(lost.text, "nothing was written; start the node, and import again") from None
            raise ConnectionLost(lost.text, f"some or all rows may be stored: {remedy}") from None
        if self._new_ids is not None:
            answer = _finished(self._new_ids, answer, is_dry=request["dry_run"])
        if refused := dict(answer.get("refused", ())):
            rows = self._content.rows_of(refused)
            remedy = DUPLICATE_REMEDY if answer.get("are_duplicates") else "make the record smaller"
            problems = [Problem(text, remedy, rows.get(index, 0)) for index, text in refused.items()]
            raise BadFile(problems, len(problems), self._content.unit)
        return answer

    def _exchange(self, client: Client, request: dict[str, Any]) -> dict[str, Any]:
        answer: dict[str, Any] = {}
        with closing(ProgressLine(unit="rows")) as progress:
            for answer in client.exchange(REQUESTS[self._mode], self._parts(is_dry=request["dry_run"]), **request):
                if "stage" in answer:
                    self._stage = answer["stage"]
                    progress(answer["stage"], answer["done"], self._content.count)
        return answer

    def _parts(self, *, is_dry: bool) -> Iterator[list[bytes]]:
        part: list[bytes] = []
        size = 0
        new_ids = iter(self._new_ids or ())
        with explaining_disk_errors(self._source):
            for _, id, plain, to_write in chain.from_iterable(self._content.batches()):
                part.append(_encode((id, plain, to_write) if self._mode == "update" else (next(new_ids, id), plain)))
                size += len(part[-1])
                if size >= PART_BYTES:
                    yield part
                    part = []
                    size = 0
        yield part
        self._reading.close()
        for notice in self._content.notices():
            complain(f"{self._source}: {notice}")
        if self._new_ids is not None and not is_dry:
            self._new_ids.remember()
        self._stage = "sent"


def _finished(new_ids: ImportIds, answer: dict[str, Any], *, is_dry: bool) -> dict[str, Any]:
    """End an import that has ``new_ids``, and return the node's ``answer`` as that to the mode "add"."""
    is_refused = "refused" in answer
    if not is_dry and not (is_refused and new_ids.is_resumed):
        new_ids.forget()
    if is_refused:
        return answer
    if new_ids.is_resumed:
        complain(f"an earlier import of this file was interrupted; rows that it has stored: {answer['kept']:,}")
    return {"added": answer["added"] + answer.get("undeleted", 0), "replaced": 0}
