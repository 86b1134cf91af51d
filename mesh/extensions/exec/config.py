"""The settings ``exec.…``."""

from dataclasses import dataclass

CORES_MAX = 256  # each running command is a stream, of which a node serves 512 for one member


@dataclass(frozen=True, slots=True, kw_only=True)
class ExecConfig:
    """What a machine with ``--allow-exec`` offers."""

    cores_max: int | None = None  # commands that one `gossamer each` runs here at once; by default one for each core

    def __post_init__(self) -> None:
        if self.cores_max is not None and self.cores_max < 1:
            raise ValueError(f"exec.cores_max must be at least 1, got {self.cores_max}")


DEFAULTS = ExecConfig()
