"""The gauge of the requests that the gateways of a node have not answered yet."""

from gossamer.mesh.core.extension import Context, Extension
from gossamer.mesh.core.metrics import EMPTY, Fill
from gossamer.mesh.extensions.http.admission import Admission


class OpenRequests(Extension):
    """Counts open requests. ``admissions`` has one entry for each gateway that listens."""

    def __init__(self) -> None:
        self.admissions: list[Admission] = []

    def open(self, context: Context) -> None:
        super().open(context)
        description = "Open requests of one gateway, if the node has one. At the limit clients get the status 429."
        context.metrics.queue("gateway_requests", "items", description, self._fill)

    def _fill(self) -> Fill:
        return max((each.fill() for each in self.admissions), key=lambda fill: fill[0] / fill[1], default=EMPTY)
