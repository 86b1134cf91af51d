"""Shows the statement at which a run has failed, with its values.

Nothing is evaluated again, since that could have side effects. Names and attributes are read from the failed frame.
The other parts of an ``assert`` are known only if ``AssertionLoader`` has loaded its file: that rewrites each of them
to store its value in a variable, whose name is the text of the expression in parentheses.
"""

import ast
import inspect
import linecache
import reprlib
import textwrap
from collections.abc import Iterator, Mapping
from importlib.machinery import SourceFileLoader
from pathlib import Path
from types import CodeType, FrameType, MemberDescriptorType, ModuleType
from typing import Any, NamedTuple

from gossamer.sim.base.errors import SimError
from gossamer.sim.base.place import nearest_call

VALUES_MAX = 12  # values that are shown with one statement
LINES_MAX = 8  # lines that are shown of one statement
_COMPUTED = (ast.Call, ast.Await, ast.Subscript, ast.Attribute, ast.BinOp)
_SCOPES = (ast.Lambda, ast.ListComp, ast.SetComp, ast.DictComp, ast.GeneratorExp)
_UNKNOWN = object()

_repr = reprlib.Repr()
_repr.maxstring = _repr.maxother = 160
_repr.maxlist = _repr.maxset = _repr.maxtuple = _repr.maxdict = 20


class AssertionLoader(SourceFileLoader):
    """Loads a file of scenarios so that its assertions remember their values."""

    def get_code(self, fullname: str | None) -> CodeType:
        tree = ast.parse(self.get_data(self.path), self.path)
        for function in ast.walk(tree):
            if isinstance(function, ast.FunctionDef | ast.AsyncFunctionDef):
                for statement in function.body:
                    _RememberValues().visit(statement)
        return compile(ast.fix_missing_locations(tree), self.path, "exec", dont_inherit=True)


class _RememberValues(ast.NodeTransformer):
    """Rewrites the assertions of one function. Nested functions get a visit of their own."""

    def generic_visit(self, node: ast.AST) -> ast.AST:
        if isinstance(node, ast.Assert):
            node.test = _remembering(node.test)
        elif not isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef | ast.expr):
            super().generic_visit(node)
        return node


def _remembering(node: Any, *, is_called: bool = False) -> Any:
    """Return ``node`` with each computed part wrapped in an assignment expression."""
    if isinstance(node, _SCOPES):
        return node
    text = ast.unparse(node)
    for field, value in ast.iter_fields(node):
        if isinstance(value, list):
            value[:] = [_remembering(item) if isinstance(item, ast.AST) else item for item in value]
        elif isinstance(value, ast.AST):
            setattr(node, field, _remembering(value, is_called=field == "func"))
    if isinstance(node, _COMPUTED) and not is_called:
        return ast.copy_location(ast.NamedExpr(ast.Name(f"({text})", ast.Store()), node), node)
    return node


class FailingLine(NamedTuple):
    place: str  # such as "shop.py:31 in buy"
    source: str
    values: list[tuple[str, str]]  # the text of an expression, and of its value


def describe_failure(error: BaseException, *, with_values: bool = False) -> str:
    """The error's type and message. An assertion without a message is described by its statement."""
    text = f"{type(error).__name__}: {error}"
    cause = error.__cause__ if isinstance(error, SimError) else error
    if not isinstance(cause, AssertionError) or str(cause):
        return text
    line = failing_line(error)
    if line is None:
        return text
    text += " ".join(line.source.split())
    if with_values and line.values:
        text += ", where " + ", ".join(f"{expression} = {value}" for expression, value in line.values)
    return text


def failing_line(error: BaseException) -> FailingLine | None:
    """The nearest statement of the test or the app; ``None`` if its source is unknown."""
    if (call := nearest_call(error)) is None:
        return None
    frame, line = call
    file = frame.f_code.co_filename
    lines = linecache.getlines(file)
    try:
        statement = _statement_at(ast.parse("".join(lines)), line)
    except SyntaxError:  # the file has been edited since it was loaded
        return None
    if statement is None:
        return None
    is_compound = hasattr(statement, "body")
    shown = lines[line - 1 : line] if is_compound else lines[statement.lineno - 1 : statement.end_lineno]
    parts = [part for part in ast.iter_child_nodes(statement) if not isinstance(part, ast.stmt)]
    values = dict(value for part in parts for value in _values_in(part, frame))
    source = textwrap.dedent("".join(shown[:LINES_MAX])).rstrip()
    return FailingLine(f"{Path(file).name}:{line} in {frame.f_code.co_name}", source, [*values.items()][:VALUES_MAX])


def _statement_at(tree: ast.AST, line: int) -> ast.stmt | None:
    statements = [node for node in ast.walk(tree) if isinstance(node, ast.stmt)]
    around = [node for node in statements if node.lineno <= line <= (node.end_lineno or 0)]
    return around[-1] if around else None  # the walk reaches the innermost one last


def _values_in(node: ast.AST, frame: FrameType) -> Iterator[tuple[str, str]]:
    if isinstance(node, ast.stmt):
        return
    value = _value_of(node, {**frame.f_globals, **frame.f_locals}) if isinstance(node, ast.expr) else _UNKNOWN
    is_of_world = type(value).__module__.startswith(
        "gossamer.sim."
    )  # closing the world has changed these since the failure
    if value is not _UNKNOWN and not (callable(value) or isinstance(value, ModuleType) or is_of_world):
        text = _repr.repr(value)
        if " at 0x" not in text:  # an address is of no use to the reader, and differs in each run
            yield ast.unparse(node), text
    for part in ast.iter_child_nodes(node):
        yield from _values_in(part, frame)


def _value_of(node: ast.expr, names: Mapping[str, Any]) -> Any:
    if isinstance(getattr(node, "ctx", None), ast.Store):
        return _UNKNOWN
    if isinstance(node, ast.Name):
        return names.get(node.id, _UNKNOWN)
    remembered = f"({ast.unparse(node)})"
    if remembered in names:
        return names[remembered]
    if not isinstance(node, ast.Attribute):
        return _UNKNOWN
    owner = _value_of(node.value, names)
    if owner is _UNKNOWN:
        return _UNKNOWN
    value = inspect.getattr_static(owner, node.attr, _UNKNOWN)
    if isinstance(value, MemberDescriptorType):
        return getattr(owner, node.attr, _UNKNOWN)
    return _UNKNOWN if hasattr(type(value), "__get__") else value  # a property would run code
