"""Formats an exception of the program for logs and error replies. None of these functions raises."""

MEMBER_CHARS_MAX = 500  # length of each error in a group


def summary(error: BaseException) -> str:
    """The class and message, as in "ValueError: card declined". A group is followed by the errors in it."""
    text = _headline(error)
    if isinstance(error, BaseExceptionGroup):
        text += ": " + "; ".join(dict.fromkeys(_headline(inner)[:MEMBER_CHARS_MAX] for inner in leaves(error)))
    return text


def message_of(error: object) -> str:
    """``str(error)``, or a note that this fails."""
    try:
        return str.__str__(str(error))
    except Exception:  # noqa: BLE001 - the application's `__str__`
        return "<str() failed>"


def leaves(error: BaseException) -> list[BaseException]:
    """The errors in a group and in its groups, in order; any other error by itself."""
    found = []
    pending = [error]
    while pending:
        inner = pending.pop()
        if isinstance(inner, BaseExceptionGroup):
            pending += reversed(inner.exceptions)
        else:
            found.append(inner)
    return found


def _headline(error: BaseException) -> str:
    message = message_of(error)
    return f"{type(error).__name__}: {message}" if message else type(error).__name__
