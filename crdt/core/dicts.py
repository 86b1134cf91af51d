"""The built-in mappings. A ``frozendict`` is no subclass of ``dict``, but is accepted wherever a dict is."""

import builtins
from typing import Any

# The stages for Windows and for fuzzing run on Python 3.14, which lacks it.
FROZEN_DICT: type[dict[Any, Any]] = getattr(builtins, "frozendict", dict)
DICTS = (dict, FROZEN_DICT)
