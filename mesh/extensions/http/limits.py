"""The limits of an HTTP server."""

from dataclasses import dataclass

REQUEST_BYTES_MAX = 8 << 20  # holds the 4 MiB of a call as JSON, where a file takes a third more


@dataclass(frozen=True, slots=True, kw_only=True)
class Limits:
    """The limits of one gateway on the size, rate and number of requests. The defaults suit calls that take seconds."""

    body_bytes_max: int = REQUEST_BYTES_MAX  # per request
    requests_per_s: float = 50.0  # per caller, on average
    burst: int = 200  # per caller, at once
    open_max: int = 256  # requests and streams of one caller that are not answered yet
    open_total_max: int = 2048  # unanswered requests and streams of all callers together

    def __post_init__(self) -> None:
        if min(self.body_bytes_max, self.requests_per_s, self.burst, self.open_max, self.open_total_max) <= 0:
            raise ValueError(f"limits must be positive, got {self}")
