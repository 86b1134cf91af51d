"""An extension of Griffe, which reads the source for mkdocstrings and misses ``self.a, self.b = a, b`` by itself."""

from __future__ import annotations

import ast
from typing import Any

import griffe


class TupleAttributes(griffe.Extension):
    """Adds the attributes that ``__init__`` assigns as a tuple."""

    def on_class_members(self, *, node: Any, cls: griffe.Class, **_: Any) -> None:
        inits = (each for each in node.body if isinstance(each, ast.FunctionDef) and each.name == "__init__")
        for each in (part for init in inits for part in ast.walk(init)):
            is_assigned = isinstance(each, ast.Attribute) and isinstance(each.ctx, ast.Store)
            if is_assigned and ast.unparse(each.value) == "self" and each.attr not in cls.members:
                cls.set_member(each.attr, griffe.Attribute(each.attr, lineno=each.lineno, endlineno=each.lineno))
