"""Extensions of Griffe, which reads the source for mkdocstrings. They decide which members a class shows."""

from __future__ import annotations

import ast
import re
from typing import Any

import griffe


class TupleAttributes(griffe.Extension):
    """Adds the attributes that ``__init__`` assigns as a tuple, which Griffe misses by itself."""

    def on_class_members(self, *, node: Any, cls: griffe.Class, **_: Any) -> None:
        inits = (each for each in node.body if isinstance(each, ast.FunctionDef) and each.name == "__init__")
        for each in (part for init in inits for part in ast.walk(init)):
            is_assigned = isinstance(each, ast.Attribute) and isinstance(each.ctx, ast.Store)
            if is_assigned and ast.unparse(each.value) == "self" and each.attr not in cls.members:
                cls.set_member(each.attr, griffe.Attribute(each.attr, lineno=each.lineno, endlineno=each.lineno))


class InternalMembers(griffe.Extension):
    """Leaves out the members that a class lists in the last paragraph of its docstring, after "Internal:"."""

    def on_class_members(self, *, cls: griffe.Class, **_: Any) -> None:
        if cls.docstring is None:
            return
        cls.docstring.value, _found, listed = cls.docstring.value.partition("\n\nInternal: ")
        for name in re.findall(r"``(\w+)``", listed):
            if name not in cls.members:
                raise LookupError(f"the docstring of {cls.path} lists {name!r} as internal, but it has no such member")
            cls.del_member(name)
