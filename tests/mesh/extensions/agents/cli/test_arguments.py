"""The arguments of ``task submit`` and ``call``, and answers: whatever their form, the function gets what was meant."""

from __future__ import annotations

import json
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import date, datetime, time
from decimal import Decimal
from typing import Any, Literal

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from gossamer.mesh.cli.output.values import ValueUnreadable
from gossamer.mesh.control.errors import Misused
from gossamer.mesh.extensions.agents.cli.arguments import Document, Input, Pair
from gossamer.mesh.extensions.agents.cli.files import FILE_BYTES_MAX, read_input
from gossamer.mesh.extensions.agents.cli.schemas import Expected
from gossamer.mesh.extensions.agents.parameters import Parameters
from gossamer.mesh.extensions.tasks.journal.values import answer_schema


@dataclass
class Options:
    language: str = "en"
    max_pages: int = 1
    tags: list[str] = field(default_factory=list)


def order(
    zip: str, n: int = 0, rush: bool = False, weight: float = 0.0, note: str | None = "", tags: list[str] | None = None,
    sizes: list[int] | None = None, size: Literal["small", "large", 3] = "small", options: Options | None = None,
    price: Decimal | None = None, day: date | None = None, photo: bytes = b"", either: int | str = 0, other: Any = 0,
    counts: dict[str, int] | None = None, names: dict[int, str] | None = None, pair: tuple[str, int] | None = None,
    many: list[Options] | None = None,
) -> None: ...  # fmt: skip
def report(topic: str) -> None: ...
def square(n: int) -> None: ...
def configure(options: Options) -> None: ...
def store(content: bytes) -> None: ...


def read(function: Any, *words: str, **files: Any) -> Any:
    return Input(words, **files).as_arguments(Expected.of(Parameters(function).schema), "it")


def received(function: Any, *words: str, **files: Any) -> dict[str, Any]:
    """What the function is called with."""
    return Parameters(function).read(read(function, *words, **files).value, None)


@settings(max_examples=60)
@given(st.text(), st.integers(-(2**63), 2**63), st.booleans(), st.floats(allow_nan=False, allow_infinity=False),
       st.lists(st.text(), min_size=2, max_size=3))  # fmt: skip
def test_values_arrive_as_they_were_typed(zip: str, n: int, rush: bool, weight: float, tags: list[str]) -> None:
    words = [f"zip={zip}", f"n={n}", f"rush={rush}", f"weight={weight}", *(f"tags={each}" for each in tags)]
    assert received(order, *words) == {"zip": zip, "n": n, "rush": rush, "weight": weight, "tags": tags}


@pytest.mark.parametrize(
    ("word", "value"),
    [
        ("n=007", 7), ("rush=no", False), ("weight=.5", 0.5), ("note=null", None), ("note=none", "none"),
        ('note:="null"', "null"), ("note={x", "{x"), ("tags=1", ["1"]), ('tags=["a", "b"]', ["a", "b"]),
        ("sizes=3", [3]), ("size=3", 3), ("size=large", "large"), ("options.max-pages=2", Options(max_pages=2)),
        ('options={"language": "fr"}', Options("fr")), ("price=1.10", Decimal("1.10")),
        ("day=2026-01-31", date(2026, 1, 31)), ("photo=abcd", b"abcd"), ("either=12", 12), ("either=012", "012"),
        ("other=3", 3), ("other=01234", "01234"), ("other=1.10", "1.10"), ("other=yes", "yes"), ("other=[1]", [1]),
        ("other=[urgent] tea", "[urgent] tea"), ("counts.a=1", {"a": 1}), ("counts.1=1", {"1": 1}),
        ("names.1=x", {1: "x"}), ('names={"-1": "x"}', {-1: "x"}),
    ],
)  # fmt: skip
def test_the_schema_decides_the_type(word: str, value: Any) -> None:
    found = received(order, "zip=01234", word)
    assert found.pop("zip") == "01234"
    assert repr([*found.values()]) == repr([value])


@pytest.mark.parametrize(
    ("function", "words", "error"),
    [
        (order, ["zpi=1"], "no field 'zpi'"), (report, ["topc=tea"], "did you mean 'topic'"),
        (configure, ["langauge=fr"], "did you mean 'language'"), (order, ["n=1"], "needs 'zip'"),
        (order, ["zip=1", "options.tag=a"], "options has no field 'tag'"), (square, ["n=three"], "takes an integer"),
        (order, ["size=smal"], "did you mean 'small'"), (square, ["n=1", "n=2"], "takes one value"),
        (report, ["topic=green", "tea"], "'tea' has no name"), (report, ["tea", "topic=x"], "'tea' has no name"),
        (order, ["sizes=[1,"], "column 4"), (order, ["zip.a=1"], "zip has no fields"),
        (report, ["{'topic': 'tea'}"], "line 1, column 2"), (report, [' {"topic": "tea"'], "column 17, at the end"),
        (report, ['{"a": "NaN",\n "b": NaN}'], "line 2, column 7"), (report, ["{topic:", "tea}"], "column 2"),
    ],
)  # fmt: skip
def test_a_mistake_is_named(function: Any, words: list[str], error: str) -> None:
    with pytest.raises(Misused) as refused:
        read(function, *words)
    assert error in f"{refused.value.text} {refused.value.remedy}"


@pytest.mark.parametrize(
    "text", ["x=1", "a=b&c=d", "E = mc2", "https://example.org/?q=tea", "dGVhcw==", "[urgent] tea", "@ann", "2024", ""]
)
def test_a_text_for_the_only_parameter_stays_a_text(text: str) -> None:
    assert received(report, text) == {"topic": text}


@pytest.mark.parametrize(
    ("words", "value"),
    [
        (["options.max-pages=2", 'options={"language": "fr"}'], Options("fr", 2)),
        (['options={"language": "fr"}', "options.max-pages=2"], Options("fr", 2)),
        (["pair=1", "pair=2"], ("1", 2)),
    ],
)
def test_each_pair_counts(words: list[str], value: Any) -> None:
    assert [*received(order, "zip=1", *words).values()] == ["1", value]
    with pytest.raises(Misused, match="one value"):
        read(configure, "max-pages=1", "max_pages=2")


@pytest.mark.parametrize(
    ("function", "words", "place"),
    [
        (order, ["zip=1", 'options={"langauge": "fr"}'], "options"),
        (order, ['{"zip": "1", "many": [{}, {"langauge": "fr"}]}'], "many[1]"),
        (configure, ['{"options": {"langauge": "fr"}}'], "options"),
    ],
)
def test_a_nested_unknown_field_causes_a_warning(function: Any, words: list[str], place: str) -> None:
    ((text, remedy),) = read(function, *words).warnings
    assert text == f"{place} has no field 'langauge'" and "mean 'language'" in remedy


def test_json_is_sent_as_it_is_and_a_wrong_field_causes_a_warning() -> None:
    found = read(configure, '{"langauge": "fr"}')
    assert found.value == {"langauge": "fr"} and "mean 'language'" in found.warnings[0][1]
    assert not read(configure, '{"options": {"language": "fr"}}').warnings
    assert "needs 'topic'" in read(report).warnings[0][0]


def test_a_field_of_any_version_is_accepted() -> None:
    both = Expected.of(Parameters(report).schema, Parameters(square).schema)
    assert [Input([word]).as_arguments(both, "it").value for word in ("topic=1", "n=1")] == [{"topic": "1"}, {"n": 1}]


def test_without_a_schema_no_digit_is_lost() -> None:
    found = Input(["n=3", "zip=01234", "version=1.10", 'id:="7"']).as_arguments(Expected(), "it")
    assert (found.value, found.is_guessed) == ({"n": 3, "zip": "01234", "version": "1.10", "id": "7"}, True)


@pytest.mark.parametrize(
    ("returns", "words", "value"),
    [
        (bool, ["yes"], True), (str, ["42"], "42"), (str, ["a=b"], "a=b"), (None, ["a=b"], "a=b"), (None, ["3"], 3),
        (int, ["many"], "many"), (Options, ["language=1", "max_pages=1"], {"language": "1", "max_pages": 1}),
    ],
)  # fmt: skip
def test_answers(returns: Any, words: list[str], value: Any) -> None:
    found = Input(words).as_answer(Expected.of(returns and answer_schema(returns)), "it")
    assert repr(found.value) == repr(value)


@pytest.mark.parametrize("line_end", ["\n", "\r\n"])
@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-16-le", "utf-16-be", "utf-32"])
def test_files_as_people_save_them(encoding: str, line_end: str) -> None:
    def saved(text: str) -> bytes:
        return text.replace("\n", line_end).encode(encoding)

    topic = "Tee für\n木"
    for text in (json.dumps({"topic": topic}, indent=1, ensure_ascii=False) + "\n", topic + "\n"):
        assert received(report, document=Document("f", saved(text))) == {"topic": topic}
    assert received(report, files=[Pair("topic", saved(topic))]) == {"topic": topic}
    pairs = Document("f", saved("# an order\nzip=01234\nn=2\n"))
    assert received(order, "n=3", document=pairs) == {"zip": "01234", "n": 3}
    assert received(store, document=pairs) == received(store, files=[Pair("content", pairs.content)])
    assert received(store, document=pairs) == {"content": pairs.content}


@pytest.mark.parametrize(
    ("content", "error"),
    [
        (b"", "is empty"), ('{\n"topic": "für"}'.encode("cp1252"), r"UTF-16 \(line 2\)"), (b"tea", "not valid JSON"),
        (b" " * (FILE_BYTES_MAX + 1), "more than 8 MiB"), (None, "No such file"),
    ],
    ids=range(5),
)  # fmt: skip
def test_a_file_that_cannot_be_read_is_named(tmp_path, content: bytes | None, error: str) -> None:
    file = tmp_path / "a=b.json"
    if content is not None:
        file.write_bytes(content)
    with pytest.raises(Misused, match=f"a=b.json.*{error}"):
        read_input([], [str(file)]).as_arguments(Expected(), "it")


keywords = st.sampled_from(["$ref", "$defs", "a", "anyOf", "type", "properties", "items", "enum", "required"])
schemas = st.recursive(
    st.sampled_from(["#/$defs/a", "array", "object", "integer", "a", None, 1]),
    lambda inner: st.lists(inner, max_size=2) | st.dictionaries(keywords, inner, max_size=4),
)


@settings(max_examples=60)
@given(schemas, st.lists(st.sampled_from(["a=1", "a.a=x", "a=[", "a:=1", "1", '{"a": 1}']), max_size=2))
def test_no_schema_of_a_peer_causes_a_traceback(schema: Any, words: list[str]) -> None:
    loop = {"$ref": "#/$defs/a"}
    for part in (schema, loop, {"type": "array", "items": loop}):
        for each in (part, {"type": "object", "properties": {"a": part}, "$defs": {"a": part}}):
            with suppress(Misused, ValueUnreadable):
                Input(words).as_arguments(Expected.of(each), "it")


def book(
    when: datetime | None = None, at: dict[str, list[time]] | None = None, sums: tuple[float, Decimal] = (0, 0)
): ...


@settings(max_examples=30)
@given(st.decimals(allow_nan=False, allow_infinity=False))
def test_a_decimal_in_json_keeps_its_digits(number: Decimal) -> None:
    for word in (f'{{"sums": [0.10, {number}]}}', f"sums=[0.10, {number}]"):
        assert received(book, word) == {"sums": (0.1, number)}


def test_digits_that_are_lost_for_an_unknown_type_are_reported() -> None:
    reading = read(order, '{"zip": "1", "other": [1.10, 12345678901234567.89]}')
    assert [text.split()[0] for text, _ in reading.warnings] == ["12345678901234567.89"]
    assert [*map(type, reading.value["other"])] == [float, float]


def test_a_time_may_be_short_and_a_wrong_one_is_not_sent() -> None:
    for text in ("2026-01-31T14:00", "2026-01-31 14:00+01:00", "2026-01-31", "2026-01-31T14:00:01Z"):
        for word in (f"when={text}", json.dumps({"when": text})):
            assert received(book, word) == {"when": datetime.fromisoformat(text)}
    assert received(book, "at.a=14:00") == {"at": {"a": [time(14)]}}
    assert received(report, "topic=2026-01-31T14:00") == {"topic": "2026-01-31T14:00"}
    with pytest.raises(Misused, match="a time"):
        read(book, "when=tomorrow")
