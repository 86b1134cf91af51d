"""OAuth protected resource metadata (RFC 9728): how a client without a token finds the provider that issues one."""

from dataclasses import dataclass
from typing import Any

from gossamer.mesh.extensions.http.callers import IssuedTokens

WELL_KNOWN = "/.well-known/oauth-protected-resource"


@dataclass(frozen=True, slots=True)
class ResourceMetadata:
    """Describes the resource at ``path`` of a gateway, which accepts ``tokens``.

    In both methods, ``url`` is the gateway's public URL.
    """

    tokens: IssuedTokens
    path: str

    async def document(self, url: str) -> dict[str, Any]:
        return {
            "resource": url + self.path,
            "authorization_servers": [await self.tokens.issuer()],
            "bearer_methods_supported": ["header"],
        }

    def challenge(self, url: str, *, has_token: bool) -> str:
        """Return the header ``WWW-Authenticate`` of a response with status 401.

        It names an address below the gateway's prefix, since a proxy may forward nothing else.
        """
        error = 'error="invalid_token", ' if has_token else ""
        return f'Bearer {error}resource_metadata="{url}{WELL_KNOWN}{self.path}"'


def is_metadata(path: str) -> bool:
    """Whether ``path`` asks for the metadata. Clients append the path of the resource, or nothing."""
    return f"{path}/".startswith(f"{WELL_KNOWN}/")
