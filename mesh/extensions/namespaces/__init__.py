"""Private namespaces: their tasks, blobs and quotas run apart, among the members that have the right."""

__all__: list[str] = []
