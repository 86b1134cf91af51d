"""Constraints of pydantic outside of a model. The oracle is pydantic's own ``validate_call``."""

from dataclasses import dataclass
from typing import Annotated, Any
from uuid import UUID, uuid4

import pytest
from hypothesis import given
from hypothesis import strategies as st
from jsonschema import Draft202012Validator

from gossamer.mesh.extensions.agents.parameters import ArgumentsRefused, Parameters

pydantic = pytest.importorskip("pydantic")
Field = pydantic.Field
Doubled = Annotated[int, pydantic.AfterValidator(lambda n: 2 * n)]


@dataclass
class Line:
    count: Annotated[int, Field(ge=1)]


class Model(pydantic.BaseModel, strict=True):
    raw: bytes
    many: tuple[Doubled, ...]


def pay(
    amount: pydantic.PositiveInt,
    code: str = Field(pattern="^a*$", description="Where to."),
    limit: int = Field(3, le=5),
    tags: list[Annotated[str, Field(max_length=1)]] = Field(default_factory=list, max_length=2),  # noqa: B008
    most: Annotated[int | None, Field(lt=4)] = None,
    twice: Doubled = 0,
    line: Line | None = None,
) -> Any:
    return locals()


numbers, texts = st.integers(-1, 7), st.text("ab", max_size=2)
optional = {
    "code": texts, "limit": numbers, "tags": st.lists(texts, max_size=3), "most": st.none() | numbers, "twice": numbers,
    "line": st.fixed_dictionaries({"count": numbers}),
}  # fmt: skip
PARAMETERS, ORACLE = Parameters(pay), pydantic.validate_call(pay)


@given(st.fixed_dictionaries({"amount": numbers}, optional=optional))
def test_the_function_and_its_schema_accept_what_pydantic_does(arguments: dict[str, Any]) -> None:
    is_valid = Draft202012Validator(PARAMETERS.schema).is_valid(arguments)
    try:
        wanted = ORACLE(**arguments)
    except pydantic.ValidationError:
        assert not is_valid
        with pytest.raises(ArgumentsRefused):
            PARAMETERS.read(arguments, None)
    else:
        assert is_valid and pay(**PARAMETERS.read(arguments, None)) == wanted


def test_errors_and_schemas_name_the_field() -> None:
    assert PARAMETERS.schema["properties"]["code"]["description"] == "Where to."
    with pytest.raises(ArgumentsRefused, match=r"greater than 0 - at `\$.amount`"):
        PARAMETERS.read({"amount": -5, "code": ""}, None)


def test_a_validator_within_a_model_runs_once() -> None:
    def take(model: Model, other: Doubled) -> None: ...

    found = Parameters(take).read({"model": {"raw": b"\xff", "many": [1]}, "other": 1}, None)
    assert (found["model"].many, found["other"]) == ((2,), 2)


def test_a_default_in_an_annotation_counts_unless_the_signature_has_one() -> None:
    def search(rows: Annotated[int, Field(default=7)], page: Annotated[int, Field(default=1)] = 2) -> Any:
        return rows, page

    parameters = Parameters(search)
    assert search(**parameters.read({}, None)) == (7, 2)
    assert search(**parameters.read({"rows": 3}, None)) == (3, 2)
    assert parameters.schema["properties"]["rows"]["default"] == 7 and not parameters.schema.get("required")


def test_an_alias_of_a_parameter_is_refused() -> None:
    def annotated(rows: Annotated[int, Field(default=7, alias="maxRows")]) -> None: ...
    def assigned(rows: int = Field(validation_alias="maxRows")) -> None: ...

    for function in (annotated, assigned):
        with pytest.raises(TypeError, match="has the alias 'maxRows'"):
            Parameters(function)


def test_a_default_that_differs_in_each_run_is_refused() -> None:
    def order(id: UUID = Field(default_factory=uuid4)) -> None: ...  # noqa: B008

    with pytest.raises(TypeError, match="differs"):
        Parameters(order)
