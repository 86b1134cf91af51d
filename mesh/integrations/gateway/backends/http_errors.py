"""Turns the HTTP error responses of imported MCP and A2A servers into error messages without secrets."""

from typing import Any

from gossamer.mesh.integrations.gateway.http.outbound import explain_status

BODY_CHARS_MAX = 300  # length of a body, in the text of an error


def explain_response(response: Any, body: bytes, *, has_token: bool) -> str:
    """Describe an error response of httpx or httpx2, with the beginning of its body.

    All members can read that text, so the token and the query are removed from a body that repeats them.
    """
    text = body.decode(errors="replace")
    request = response.request
    for secret in (request.headers.get("authorization", "").partition(" ")[2], request.url.query.decode()):
        text = text.replace(secret, "…") if secret else text
    text = " ".join(text.lstrip()[: 10 * BODY_CHARS_MAX].split())[:BODY_CHARS_MAX]
    return explain_status(response.status_code, has_token=has_token) + (f"; its response was {text!r}" if text else "")
