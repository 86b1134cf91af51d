"""Finds the driver for the scheme of a URL, and imports it when it is first used."""

from collections.abc import Callable, Mapping
from importlib import import_module
from typing import Any

from gossamer.mesh.base.adapter_errors import InvalidUrl, MissingExtra
from gossamer.mesh.base.urls.url import Url


class Drivers[T]:
    """The drivers of one interface. ``kind`` is "broker", "registry" or "archive".

    ``built_in`` has for each scheme ``"MODULE:CLASS"``, or ``"MODULE:CLASS[EXTRA]"`` if the module imports the client
    library of that extra.

    A driver is called with a ``Url``. It checks that, does no I/O, and returns an async context manager that connects
    and yields the object with the interface. Each connection gets a new one.
    """

    def __init__(self, kind: str, built_in: Mapping[str, str]) -> None:
        self.kind = kind
        self._drivers: dict[str, str | Callable[[Url], T]] = dict(built_in)

    def register(self, scheme: str, driver: Callable[[Url], T]) -> None:
        """Use ``driver`` for ``scheme`` from now on, in this process. Raises ``InvalidUrl`` for an invalid scheme."""
        self._drivers[Url.parse(f"{scheme}://").scheme] = driver

    def parse(self, text: str) -> Url:
        """The URL in ``text``, which its driver has checked. Raises ``InvalidUrl`` and ``MissingExtra``."""
        self.create(url := Url.parse(text))
        return url

    def create(self, url: Url) -> T:
        """A new driver, which is not connected yet. Raises ``InvalidUrl`` and ``MissingExtra``."""
        if (driver := self._drivers.get(url.scheme)) is None:
            known = ", ".join(f"{each}://" for each in sorted(self._drivers))
            raise InvalidUrl(f"no {self.kind} has the scheme {url.scheme}://", f"Use one of {known}")
        make: Callable[[Url], T] = load(driver, f"{url.scheme}://") if isinstance(driver, str) else driver
        return make(url)


def load(home: str, what: str) -> Any:
    """Import ``"MODULE:NAME[EXTRA]"``, which the user knows as ``what``. Raises ``MissingExtra``."""
    place, _, extra = home.removesuffix("]").partition("[")
    module, _, name = place.partition(":")
    try:
        return getattr(import_module(module), name)
    except ImportError as missing:
        if not extra:
            raise
        reason = f"{what} needs a client library that cannot be imported ({missing})"
        raise MissingExtra(reason, f"Run pip install '.[{extra}]' in the gossamer checkout") from None
