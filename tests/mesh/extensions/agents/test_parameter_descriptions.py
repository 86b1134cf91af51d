"""The schema of a function describes its parameters, from its docstring and its annotations."""

from dataclasses import dataclass
from typing import Annotated, Any, NotRequired, TypedDict

import msgspec
import pytest

from gossamer.mesh.extensions.agents.parameters import Parameters

DOCSTRINGS = [
    "Search.\n\nArgs:\n    query: What to find.\n    limit (int): How many.\n\nReturns:\n    The hits.",
    "\n    Args:\n        query: What to find.\n        limit: How many.\n    ",
    "Search.\n\nParameters\n----------\nquery : str\n    What to find.\nlimit : int, optional\n    How many.",
    "Search.\n\n:param query: What to find.\n:param int limit: How many.\n:param other: Not a parameter.",
    "Search.\n\n@param query: What to find.\n@param limit: How many.",
]


def descriptions(schema: dict[str, Any]) -> dict[str, str | None]:
    return {name: field.get("description") for name, field in schema["properties"].items()}


@pytest.mark.parametrize("docstring", DOCSTRINGS)
def test_each_usual_style_of_docstring_describes_the_parameters(docstring: str) -> None:
    def search(query: str, limit: int = 10) -> None: ...

    search.__doc__ = docstring
    assert descriptions(Parameters(search).schema) == {"query": "What to find.", "limit": "How many."}


@pytest.mark.parametrize("docstring", ["Args:\n", "Search.\n\nArgs:\n  no colon\n:param\n@param", ":", "A\n---\n:"])
def test_a_docstring_in_no_style_describes_nothing(docstring: str) -> None:
    def search(query: str) -> None: ...

    search.__doc__ = docstring
    assert descriptions(Parameters(search).schema) == {"query": None}


class Page(TypedDict):
    size: NotRequired[Annotated[int, "Hits on a page."]]


class Order(msgspec.Struct, rename="camel"):
    sort_by: Annotated[str, "A column."]


@dataclass
class Filter:
    """A filter.

    Attributes:
        tag: Only with this tag.
    """

    tag: str
    page: Page
    order: Order


def test_annotations_describe_parameters_and_fields_and_win_over_the_docstring() -> None:
    def search(
        query: Annotated[str, "What to find."],
        where: Annotated[Filter, "Where."] | None = None,
        limit: Annotated[int, msgspec.Meta(description="How many.")] = 10,
    ) -> None:
        """Search.

        Args:
            query: Outdated.
            limit: Outdated.
        """

    schema = Parameters(search).schema
    assert descriptions(schema) == {"query": "What to find.", "where": "Where.", "limit": "How many."}
    assert descriptions(schema["$defs"]["Filter"]) == {"tag": "Only with this tag.", "page": None, "order": None}
    assert descriptions(schema["$defs"]["Page"]) == {"size": "Hits on a page."}
    assert descriptions(schema["$defs"]["Order"]) == {"sortBy": "A column."}


def test_pydantic_fields_show_their_descriptions_and_defaults() -> None:
    pydantic = pytest.importorskip("pydantic")

    def search(limit: int = pydantic.Field(10, description="How many."), token: str = pydantic.Field("secret")): ...

    properties = Parameters(search).schema["properties"]
    assert properties == {
        "limit": {"type": "integer", "description": "How many.", "default": 10},
        "token": {"type": "string"},
    }

    class Query(pydantic.BaseModel):
        text: Annotated[str, "What to find."] = pydantic.Field(alias="q")
        limit: int = 10

    def find(query: Query) -> None:
        """Find.

        Args:
            limit: How many.
        """

    assert descriptions(Parameters(find).schema) == {"q": "What to find.", "limit": "How many."}


def test_a_dataclass_may_have_a_field_with_the_name_of_pydantics_settings() -> None:
    @dataclass
    class Training:
        model_config: Annotated[str | None, "A path."] = None

    def train(training: Training) -> None: ...

    assert descriptions(Parameters(train).schema) == {"model_config": "A path."}
