"""What operators see of a mesh: metrics, traces and the live page."""

__all__: list[str] = []
