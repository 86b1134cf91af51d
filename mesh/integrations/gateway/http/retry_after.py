"""Reads and writes how long a server with a rate limit wants its client to wait."""

from collections.abc import Mapping

from gossamer.mesh.base.retry_hints import rate_limit_s
from gossamer.mesh.extensions.agents.errors import RetryAfter

TOO_MANY_REQUESTS = 429
RATE_LIMITED = "RATE_LIMITED"
UNSTATED_S = 5.0  # without a valid `Retry-After` header; a guess
PAUSE_MAX_S = 3600.0  # a wrong header must not stop a client for good


def asked_pause_s(status: int, headers: Mapping[str, str]) -> float | None:
    """Return the pause that a response asks for, or None if it reports no rate limit."""
    if status != TOO_MANY_REQUESTS:
        return None
    return _pause_s(headers.get("retry-after", ""))


def limit_data(failed: BaseException) -> dict[str, str] | None:
    """Describe the rate limit of a function for a gateway's client, or return None for another error.

    Status 429 cannot do that, since it concerns all requests of the client, and the response may have begun.
    """
    pause_s = rate_limit_s(failed)
    return None if pause_s is None else {"cause": RATE_LIMITED, "retryAfterSeconds": f"{round(pause_s, 3):.15g}"}


def pause_in(data: object) -> float | None:
    """Return the pause in the ``limit_data`` of another gateway, or None for other data."""
    if not isinstance(data, Mapping) or data.get("cause") != RATE_LIMITED:
        return None
    return _pause_s(str(data.get("retryAfterSeconds")))


def _pause_s(text: str) -> float:
    try:
        return min(RetryAfter(text).seconds, PAUSE_MAX_S)
    except ValueError, TypeError:
        return UNSTATED_S


def pause_behind(failed: BaseException | None) -> float | None:
    """Like ``asked_pause_s``, for an error of httpx, or one that it has caused."""
    while failed is not None:
        if (response := getattr(failed, "response", None)) is not None:
            return asked_pause_s(response.status_code, response.headers)
        failed = failed.__cause__
    return None
