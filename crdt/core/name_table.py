"""Imports the names of a public module at their first use. Type checkers read its generated stub instead."""

from importlib import import_module


class NameTable:
    """``names`` has the names of each internal module, separated by spaces. "A=B" is a class that is called B there.

    ``extensions`` names the module that knows which extensions are installed, if some names belong to one.
    """

    def __init__(self, namespace: dict[str, object], names: dict[str, str], extensions: str = "") -> None:
        self._namespace = namespace
        self._extensions = extensions
        self.homes: dict[str, tuple[str, str]] = {}  # the module and the internal name of each public name
        for module, text in names.items():
            for word in text.split():
                public, _, internal = word.partition("=")
                self.homes[public] = (module, internal or public)

    def load(self, name: str) -> object:
        """The ``__getattr__`` of the public module."""
        if name not in self.homes:
            raise AttributeError(f"module {self._namespace['__name__']!r} has no attribute {name!r}")
        module, attribute = self.homes[name]
        if _is_optional(module):
            import_module(self._extensions).require_module(module, name)
        return self._namespace.setdefault(name, getattr(import_module(module), attribute))

    def installed_names(self) -> list[str]:
        """The ``__all__`` of the public module, which leaves out the names of absent extensions."""
        return sorted(
            name
            for name, (module, _) in self.homes.items()
            if not _is_optional(module) or import_module(self._extensions).is_module_installed(module)
        )

    def all_names(self) -> list[str]:
        """The ``__dir__`` of the public module."""
        return sorted({*self._namespace, *self.installed_names()})


def _is_optional(module: str) -> bool:
    return ".extensions." in module or ".integrations." in module
