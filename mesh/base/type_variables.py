"""The type variable of the objects that carry what a caller has asked for with ``returns=``."""

from typing import TYPE_CHECKING, Any, TypeVar

if TYPE_CHECKING:
    import typing_extensions

    # With the default, ``TaskHandle`` or ``Subscription`` alone is a complete type. Python 3.11 has no such defaults.
    Result = typing_extensions.TypeVar("Result", covariant=True, default=Any)
else:
    Result = TypeVar("Result", covariant=True)
