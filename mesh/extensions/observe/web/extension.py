"""What any node has for the live page: the mesh's topology, and a token. It is idle until a page requests them."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from gossamer.mesh.core.extension import Context, Extension
from gossamer.mesh.messaging.content.received import Request

if TYPE_CHECKING:
    from pathlib import Path

    from gossamer.mesh.extensions.observe.web.own_token import OwnToken
    from gossamer.mesh.extensions.observe.web.survey import Survey

LINKS = "mesh/links"  # a request to a member: its ``Report``


class WebExtension(Extension):
    """Reports this node's links, and collects those of the others."""

    control = ("gossamer.mesh.extensions.observe.web.control", "gossamer.mesh.extensions.observe.web.table_views")

    def __init__(self) -> None:
        self._survey: Survey | None = None
        self._token: OwnToken | None = None
        self.url: str | None = None  # of the page in this node's process, if the node's own token opens it

    def open(self, context: Context) -> None:
        super().open(context)
        self._survey = None
        context.serve(LINKS, self._on_links)

    @property
    def survey(self) -> Survey:
        """The survey of the running node."""
        if self._survey is None:
            from gossamer.mesh.extensions.observe.web.survey import Survey

            self._survey = Survey(self.context, LINKS)
        return self._survey

    def token(self, folder: Path) -> OwnToken:
        """The node's own token. The first call reads it from ``folder``, or makes it there."""
        if self._token is None:
            from gossamer.mesh.extensions.observe.web.own_token import OwnToken

            self._token = OwnToken.kept_in(folder)
        return self._token

    async def _on_links(self, _: Request[None]) -> Any:
        return self.survey.own_report().as_body()
