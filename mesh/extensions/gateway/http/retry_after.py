"""Reads how long a server that has answered with 429 wants its client to wait."""

from __future__ import annotations

from collections.abc import Mapping

from gossamer.mesh.extensions.agents.errors import RetryAfter

TOO_MANY_REQUESTS = 429
UNSTATED_S = 5.0  # without a valid `Retry-After` header; a guess
PAUSE_MAX_S = 3600.0  # a wrong header must not stop a client for good


def asked_pause_s(status: int, headers: Mapping[str, str]) -> float | None:
    """Return the pause that a response asks for, or None if it reports no rate limit."""
    if status != TOO_MANY_REQUESTS:
        return None
    try:
        return min(RetryAfter(headers.get("retry-after", "")).seconds, PAUSE_MAX_S)
    except (ValueError, TypeError):
        return UNSTATED_S


def pause_behind(failed: BaseException | None) -> float | None:
    """Like ``asked_pause_s``, for an error of httpx, or one that it has caused."""
    while failed is not None:
        if (response := getattr(failed, "response", None)) is not None:
            return asked_pause_s(response.status_code, response.headers)
        failed = failed.__cause__
    return None
