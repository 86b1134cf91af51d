"""Rewrites an INSERT, so that it generates keys that are unique across replicas, and finds conflicts beside twins.

Views and triggers are refused, so no other statement adds rows. A changed declaration would show in reflection, and a
trigger would break ``lastrowid`` and ``OR IGNORE``. No parameter is added or moved.
"""

from collections.abc import Iterator, Sequence

from gossamer.crdt.declared.ddl import IndexDefinition, label_of, terms_in
from gossamer.crdt.declared.layout import ROWID_NAMES, TableLayout
from gossamer.crdt.declared.syntax import (
    Group,
    Item,
    QualifiedName,
    folded,
    name_of,
    normalised,
    qualified_name,
    split,
    symbols,
)
from gossamer.crdt.mirror.mirror_database import quoted
from gossamer.crdt.mirror.sql_tokens import Replacement, replaced
from gossamer.crdt.tables.declared_names import OWN_PREFIX
from gossamer.mesh.dbapi.statements import main_keyword_at

NEW_KEY = "gossamer_new_key"

_SOURCE = quoted(f"{OWN_PREFIX}source")


def target_of(items: list[Item]) -> QualifiedName:
    """Return the table that a statement writes."""
    at = main_keyword_at(items) + 1
    words = symbols(items)
    if words[at : at + 1] == ["or"]:
        at += 2
    if words[at : at + 1] in (["into"], ["from"]):
        at += 1
    return qualified_name(items, at)


def sources_of(items: list[Item]) -> set[str]:
    """Return the names of the tables whose rows a write changes or copies."""
    is_update = items[main_keyword_at(items)].symbol == "update"
    return {*_names_read(items), *([target_of(items).name] if is_update else [])}


def _names_read(items: list[Item]) -> Iterator[str]:
    groups = [items]
    while groups:
        group = groups.pop()
        for at, item in enumerate(group):
            if isinstance(item, Group):
                groups.append(item.items)
            elif item.symbol in ("from", "join"):
                yield qualified_name(group, at + 1).name


def rewritten(sql: str, items: list[Item], layout: TableLayout, loose: Sequence[IndexDefinition]) -> str:
    """``loose`` has the table's partial indexes that leave twins out. An invalid statement stays invalid."""
    if items[main_keyword_at(items)].symbol not in ("insert", "replace"):
        return sql
    words = symbols(items)
    start = target_of(items).end
    if words[start : start + 1] == ["as"]:
        start += 2
    upserts = [at for at in range(start, len(items)) if _begins_upsert(words, at)]
    end = min([*upserts, words.index("returning") if "returning" in words else len(items)])
    replacements = [*_new_keys(items[start:end], layout)] if layout.is_generated else []
    for at in upserts if loose else ():
        replacements += _loose_target(sql, items[at + 2 :], loose)
    return replaced(sql, replacements)


def _begins_upsert(words: list[str], at: int) -> bool:
    return words[at : at + 2] == ["on", "conflict"] and words[at + 2 : at + 3] in (["("], ["do"])


def _insertion(at: int, text: str) -> Replacement:
    return Replacement(at, at, text)


def _new_keys(items: list[Item], layout: TableLayout) -> Iterator[Replacement]:
    """``items`` are the list of columns, if any, and the source of the rows."""
    key = quoted(layout.key[0])
    if symbols(items) == ["default", "values"]:
        yield Replacement(items[0].start, items[1].end, f"({key}) VALUES ({NEW_KEY}())")
        return
    listed = items[0] if items and isinstance(items[0], Group) else None
    source = items if listed is None else items[1:]
    if not source or (listed is not None and not listed.items):
        return
    names = layout.names if listed is None else [name_of(item) for item in listed.items[::2]]
    key_names = {folded(layout.key[0]), *({*ROWID_NAMES} - {*map(folded, layout.names)})}
    place = next((at for at, name in enumerate(names) if folded(name) in key_names), None)
    if place is None and listed is not None:
        yield _insertion(listed.end - 1, f", {key}")
    elif place is None:
        yield _insertion(source[0].start, f"({', '.join(map(quoted, names))}, {key}) ")
    rows = source[1::2]
    if source[0].symbol == "values" and {*symbols(source[2::2])} <= {","} and {*symbols(rows)} == {"("}:
        for row in rows:
            assert isinstance(row, Group)
            yield from _new_key_in_row(row, place)
        return
    columns = [f"c{at}" for at in range(len(names))]
    selected = [*columns, f"{NEW_KEY}()"] if place is None else [*columns]
    if place is not None:
        selected[place] = f"coalesce(c{place}, {NEW_KEY}())"
    yield _insertion(source[0].start, f"WITH {_SOURCE} ({', '.join(columns)}) AS (")
    yield _insertion(source[-1].end, f") SELECT {', '.join(selected)} FROM {_SOURCE} WHERE 1 ")


def _new_key_in_row(row: Group, place: int | None) -> Iterator[Replacement]:
    if place is None:
        yield _insertion(row.end - 1, f", {NEW_KEY}()")
        return
    values = split(row.items)
    if place < len(values) and values[place]:
        yield _insertion(values[place][0].start, "coalesce(")
        yield _insertion(values[place][-1].end, f", {NEW_KEY}())")


def _loose_target(sql: str, items: list[Item], loose: Sequence[IndexDefinition]) -> list[Replacement]:
    """SQLite takes a partial index for a conflict target only if that repeats its condition."""
    target = items[0]
    words = symbols(items)
    if not isinstance(target, Group) or "do" not in words or not all(split(target.items)):
        return []
    compared = _compared(terms_in(sql, target))
    action = items[words.index("do")]
    matching = (index for index in loose if _compared(index.terms) == compared)
    return [Replacement(target.end, action.start, f" WHERE {index.where} ") for index in matching][:1]


def _compared(terms: Sequence[str]) -> set[tuple[str, ...]]:
    return {normalised(label_of(term)) for term in terms}
