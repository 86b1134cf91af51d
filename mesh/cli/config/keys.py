"""Maps the accepted spellings of configuration keys to their canonical names, and suggests corrections."""

import re
from collections import defaultdict
from collections.abc import Iterable
from functools import cache

import click

from gossamer.mesh.cli.config.sources import ConfigEntry
from gossamer.mesh.cli.input.spelling import nearest

# Settings that are also options, and the arguments of ``Node`` that say the opposite of a flag.
SAME_AS_OPTION = {"grace_s": "grace", "audit_enabled": "audit"}
OPPOSITES = {"discovery": "no_discovery", "alone": "not_alone", "keeper": "no_keeper", "no_audit": "audit"}

# These are not read from the environment, since a variable such as GOSSAMER_DATA_DIR may belong to a start script.
SYNONYMS = {
    "archive_url": "archive", "consensus_url": "consensus", "bootstrap": "join", "data_dir": "data",
    "hosts": "host", "proxies": "proxy", "mirrors": "mirror", "archive_mirror": "mirror",
    **{f"{server}_{word}": server for server in ("web", "yjs", "a2a", "mcp") for word in ("listen", "address")},
}  # fmt: skip

_OUTER_TABLE = re.compile(r"^(gossamer|node|config|settings|limits|gateway)_")


def key_of(option: click.Parameter) -> str:
    """``--secret-file`` has the key ``secret_file``."""
    return plain(max(option.opts, key=len).lstrip("-"))


def plain(key: str) -> str:
    """Normalise a key, so that case and the choice among ``.``, ``-`` and ``_`` do not matter."""
    return re.sub(r"[._-]+", "_", key).lower()


def is_opposite(entry: ConfigEntry) -> bool:
    """Whether this spelling means the opposite of its canonical key, so that its value must be negated."""
    return _OUTER_TABLE.sub("", plain(entry.key)) in OPPOSITES


class Keys:
    """The keys of some options, and of all settings. The settings are imported only when a key is not an option."""

    def __init__(self, options: Iterable[str]) -> None:
        self._options = {key: key for key in options}
        self._options |= {name: key for name, key in (SAME_AS_OPTION | OPPOSITES).items() if key in self._options}
        self._synonyms = {name: key for name, key in SYNONYMS.items() if key in self._options}

    def find(self, entry: ConfigEntry) -> str | None:
        """The key that ``entry`` sets, if there is exactly one."""
        name = plain(entry.key)
        if entry.is_variable:
            return self._find(name)
        inner = _OUTER_TABLE.sub("", name)
        return self._find(name) or self._find(inner) or self._synonyms.get(inner)

    def _find(self, name: str) -> str | None:
        if name in self._options:
            return self._options[name]
        keys = _setting_spellings().get(name, [])
        return self._options.get(plain(keys[0]), keys[0]) if len(keys) == 1 else None

    def meant_by(self, typed: str) -> list[str]:
        """The nearest key, or several that have the same name in different groups."""
        spellings = _setting_spellings() | {name: [key] for name, key in (self._options | self._synonyms).items()}
        spellings |= {name: [name] for name in OPPOSITES if name in spellings}
        last = plain(typed.rpartition(".")[2])
        if last in spellings and len(spellings[last]) == 1:  # the right key in a wrong table
            return spellings[last]
        found = nearest(plain(typed), spellings) or nearest(last, spellings)
        return [] if found is None else spellings[found]


@cache
def _setting_spellings() -> dict[str, list[str]]:
    """Return a setting's other names: with its class, as errors show it, or without its outer groups."""
    from gossamer.mesh.cli.config.settings import setting_keys

    spellings = defaultdict[str, list[str]](list)
    for key, group in setting_keys():
        parts = key.split(".")
        endings = ["_".join(parts[start:]) for start in range(1, len(parts))]
        for name in (*endings, plain(f"{group.__name__}.{parts[-1]}")):
            if "_" in name:  # one word, such as "enabled", is too vague
                spellings[name].append(key)
    return {**spellings, **{plain(key): [key] for key, _ in setting_keys()}}
