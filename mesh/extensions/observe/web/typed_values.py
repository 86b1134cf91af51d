"""Decodes the JSON requests of the live page, which contain values that the user has typed.

JavaScript would change numbers, so typed JSON arrives as ``{"$json": TEXT}``. The content of a form arrives as
``{"$form": VALUE, "$schema": TEXT}``, and is read by that schema. Bytes are ``{"$bytes": BASE64}``.
"""

import base64
import json
import math
from typing import Any

from gossamer.mesh.extensions.http.numbers import Written, with_integers


def loads(text: str | bytes) -> Any:
    """The value that the page sent. Raises ``ValueError``."""
    try:
        return json.loads(text, object_hook=_from_page)
    except RecursionError:
        raise ValueError("the value is nested too deeply") from None


def _from_page(fields: dict[str, Any]) -> Any:
    match fields:
        case {"$json": str(text)} if len(fields) == 1:
            return json.loads(text, object_hook=_with_bytes, parse_float=_number)
        case {"$form": value, "$schema": str(schema)} if len(fields) == 2:
            try:
                return with_integers(value, json.loads(schema))
            except AttributeError, LookupError, TypeError:  # a peer wrote the schema; the node checks the value
                return with_integers(value, None)
    return _with_bytes(fields)


def _number(text: str) -> Written:
    if math.isinf(number := Written(text)):
        raise ValueError(f"the number {text:.40} is too large for a float")
    return number


def _with_bytes(fields: dict[str, Any]) -> Any:
    match fields:
        case {"$bytes": str(text)} if len(fields) == 1:
            return base64.b64decode(text, validate=True)
    return fields
