"""Collects the mesh topology for the live page, on any node. It is idle until a page requests it."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from gossamer.mesh.core.extension import Context, Extension
from gossamer.mesh.messaging.content.received import Request

if TYPE_CHECKING:
    from gossamer.mesh.extensions.observe.web.survey import Survey

LINKS = "mesh/links"  # a request to a member: its ``Report``


class WebExtension(Extension):
    """Reports this node's links, and collects those of the others."""

    control = ("gossamer.mesh.extensions.observe.web.control", "gossamer.mesh.extensions.observe.web.table_views")

    def __init__(self) -> None:
        self._survey: Survey | None = None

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

    async def _on_links(self, _: Request[None]) -> Any:
        return self.survey.own_report().as_body()
