"""The version of gossamer."""


def own_version() -> str:
    """The version that is installed, or ``source`` where it runs from a checkout that is not."""
    from importlib.metadata import PackageNotFoundError, version  # importing takes 20 ms, which help need not pay

    try:
        return version("gossamer")
    except PackageNotFoundError:
        return "source"
