"""Opens a text in the user's editor, for ``gossamer edit``."""

import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import click

from gossamer.crdt.core.decoding import BOM, InvalidText, decode_text
from gossamer.mesh.control.errors import ControlError


@contextmanager
def edited(base: str) -> Iterator[str]:
    """Yield ``base`` as the user edited it in $VISUAL or $EDITOR. If the block fails, the file is kept.

    Line ends are preserved. A final newline that ``base`` did not have is removed, since editors add one. Raises
    ``ControlError`` if the editor failed, deleted the file, or saved something that is not text. Nothing was sent then.
    """
    folder = Path(tempfile.mkdtemp(prefix="gossamer-"))  # private to the user
    file = folder / "text.txt"
    file.write_bytes(base.encode())
    try:
        click.edit(filename=str(file))
        # A text with NUL characters would look like UTF-16, and a byte-order mark that it had is a part of it.
        encoding = "utf-8" if "\0" in base or base.startswith(BOM) else None
        new = decode_text(file.read_bytes(), encoding, keep_bom=base.startswith(BOM))
    except click.ClickException as failed:
        raise _error_with_file(file, base, f"the editor failed ({failed.format_message()}); nothing was sent") from None
    except FileNotFoundError:
        raise _error_with_file(file, base, "the editor deleted the file; nothing was sent") from None
    except InvalidText as wrong:
        text = f"the file is not UTF-8 text (line {wrong.line}); nothing was sent. Save it as UTF-8"
        raise _error_with_file(file, base, text) from None
    if new.endswith("\n") and not base.endswith("\n"):
        new = new.removesuffix("\n").removesuffix("\r")
    try:
        yield new
    except ControlError as failed:
        saved = _error_with_file(file, base, "")
        failed.remedy = "; ".join(each for each in (failed.remedy, saved.remedy) if each)
        raise
    _remove(file)


def _error_with_file(file: Path, base: str, text: str) -> ControlError:
    """Return an error that names the file with the user's text. An unchanged file is removed instead."""
    if not file.exists() or file.read_bytes() == base.encode():
        _remove(file)
        return ControlError(text)
    return ControlError(text, f"your text is in {file}")


def _remove(file: Path) -> None:
    file.unlink(missing_ok=True)
    for left in file.parent.iterdir():  # what the editor put beside it
        if left.is_file():
            left.unlink()
    if not any(file.parent.iterdir()):
        file.parent.rmdir()
