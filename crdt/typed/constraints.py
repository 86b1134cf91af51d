"""Applies what pydantic puts into ``Annotated`` outside of a model: ``Field(le=10)``, ``PositiveInt``, validators."""

import warnings
from collections.abc import Iterable
from contextlib import suppress
from functools import cached_property
from importlib import import_module
from importlib.util import find_spec
from typing import Annotated, Any

_KEYWORDS = frozenset({
    "description", "examples", "exclusiveMaximum", "exclusiveMinimum", "maxItems", "maxLength", "maximum", "minItems",
    "minLength", "minimum", "multipleOf", "pattern",
})  # fmt: skip


def is_pydantic_field(value: Any) -> bool:
    """Whether it is the result of ``pydantic.Field()``."""
    return any((cls.__module__, cls.__name__) == ("pydantic.fields", "FieldInfo") for cls in type(value).__mro__)


def constraints_of(base: Any, metadata: Iterable[Any]) -> Constraints | None:
    """The constraints of ``Annotated[base, *metadata]``, if it has any that pydantic knows."""
    found = [item for item in metadata if type(item).__module__.split(".")[0] in ("pydantic", "annotated_types")]
    return Constraints(base, found) if found and find_spec("pydantic") else None


class Constraints:
    """Applies pydantic's constraints to a value that has already been converted to its type."""

    def __init__(self, base: Any, metadata: list[Any]) -> None:
        self._base = base
        self._metadata = metadata

    @cached_property
    def _adapter(self) -> Any:
        pydantic = import_module("pydantic")
        with warnings.catch_warnings():
            warnings.simplefilter("ignore")  # pydantic warns that a default has no effect here; the caller applies it
            with suppress(pydantic.PydanticUserError):  # a class that it does not know
                return pydantic.TypeAdapter(Annotated[(self._base, *self._metadata)])
            return pydantic.TypeAdapter(Annotated[(Any, *self._metadata)])

    def checked(self, value: Any) -> Any:
        """``value`` as the validators return it. Raises ``ValueError``."""
        try:
            return self._adapter.validate_python(value)
        except import_module("pydantic").ValidationError as wrong:
            raise ValueError("; ".join(error["msg"] for error in wrong.errors()[:3])) from None

    def keywords(self) -> dict[str, Any]:
        """Return their JSON Schema keywords. Lengths of bytes are left out, since JSON has them in base64."""
        with suppress(import_module("pydantic").PydanticUserError):
            schema = self._adapter.json_schema()
            options = [option for option in (*schema.get("anyOf", ()), schema) if option.get("format") != "binary"]
            return {key: value for option in options for key, value in option.items() if key in _KEYWORDS}
        return {}
