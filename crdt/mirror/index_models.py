"""The models with which a table is in use, and so the columns and the SQLite indexes that its copy needs."""

from collections.abc import Collection

import msgspec

from gossamer.crdt.tables.columns import FIELDS_MAX, StoredColumn, stored_columns
from gossamer.crdt.tables.outlined_model import OutlinedModel, outlined_model
from gossamer.crdt.tables.shape import ItemDefault

# Beyond these, the model that was added first is dropped. Each write pays for the columns of all.
MODELS_MAX = 8
COLUMNS_MAX = FIELDS_MAX + FIELDS_MAX // 2  # a row must fit the parameters of one statement


class SavedModels(msgspec.Struct, array_like=True):
    outlines: list[bytes]
    item_defaults: list[ItemDefault]


class IndexModels:
    """A model outlasts a restart, since another process may soon use it again. It goes after a run without a use."""

    def __init__(self) -> None:
        self.has_changed = False  # since ``take_columns``
        self.item_defaults: set[ItemDefault] = set()  # those that were watched when any of the rows was read
        self._used: dict[OutlinedModel, set[str]] = {}  # in this run, each with its indexed fields
        self._inherited: list[OutlinedModel] = []
        self._saved: bytes | None = None

    def covers(self, model: OutlinedModel, indexed: Collection[str]) -> bool:
        fields = self._used.get(model)
        return fields is not None and fields.issuperset(indexed)

    def add(self, model: OutlinedModel, indexed: Collection[str]) -> None:
        self._used[model] = self._used.pop(model, set()).union(indexed)
        self._limit()

    def inherit(self, saved: SavedModels) -> None:
        """Continue with the rows of an earlier run. Raises ``InvalidValue``."""
        self._inherited = [*map(outlined_model, saved.outlines)]
        self.item_defaults = set(saved.item_defaults)
        self._limit()

    def _limit(self) -> None:
        self._inherited = [model for model in self._inherited if model not in self._used]
        while len(self._inherited) + len(self._used) > MODELS_MAX or len(self._columns()) > COLUMNS_MAX:
            if self._inherited:
                del self._inherited[0]
            else:
                del self._used[next(iter(self._used))]
        self.has_changed = True
        self._saved = None

    def _columns(self) -> dict[bytes, StoredColumn]:
        return {it.identity: it for model in (*self._inherited, *self._used) for it in stored_columns(model).values()}

    def take_columns(self) -> tuple[dict[bytes, StoredColumn], set[bytes]]:
        """Return the columns by identity, and the identities of those that need an index."""
        self.has_changed = False
        indexed = set()
        for model, fields in self._used.items():
            indexed |= {column.identity for name, column in stored_columns(model).items() if name in fields}
        return self._columns(), indexed

    def gain_item_defaults(self) -> bool:
        """Add those of the models to ``item_defaults``. Returns whether any is new."""
        before = len(self.item_defaults)
        self.item_defaults.update(*(model.shape.item_defaults for model in self._used))
        self._saved = None
        return len(self.item_defaults) > before

    def saved(self) -> bytes:
        """Return the encoded ``SavedModels``."""
        if self._saved is None:
            outlines = [model.outline.encode() for model in self._used]
            self._saved = msgspec.msgpack.encode(SavedModels(outlines, sorted(self.item_defaults, key=repr)))
        return self._saved
