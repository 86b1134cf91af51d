"""Reads the file of questions, and keeps the file of answers."""

import json
import os
import re
from collections import Counter
from pathlib import Path
from typing import NamedTuple

CONTROL_CHARACTER = re.compile(r"[\x00-\x08\x0e-\x19]")  # no text has these
LINE_START = b'{"question": '


class BadFile(Exception):
    """A file cannot be used. The text has the cause and the remedy."""


class Question(NamedTuple):
    """``repeat`` counts the equal questions before this one. Unlike a line number, it survives edits of the file."""

    text: str
    repeat: int


def read_questions(path: Path) -> list[str]:
    """Return the lines that are not empty. The file may be UTF-8, UTF-16 or UTF-32, with any line ends."""
    if not path.exists():
        raise BadFile(f"{path} does not exist. Give a text file with one question on each line.")
    content = path.read_bytes()
    try:
        text = content.decode(json.detect_encoding(content))
    except UnicodeDecodeError as wrong:
        line = content.count(b"\n", 0, wrong.start) + 1
        raise BadFile(f"{path}, line {line}: this is not UTF-8. Save the file as plain text in UTF-8.") from None
    if CONTROL_CHARACTER.search(text):
        raise BadFile(f"{path} is not a text file. Save it as plain text in UTF-8.")
    # Files that were joined have a byte-order mark in the middle, and some programs end a file with Ctrl-Z.
    lines = [line.strip("\ufeff\x1a").strip() for line in re.split(r"[\r\n]", text)]
    if not any(lines):
        raise BadFile(f"{path} has no questions. Write one on each line.")
    return [line for line in lines if line]


class AnswersFile:
    """A JSON Lines file. Each line has a "question", and its "answer" or an "error"."""

    def __init__(self, path: Path) -> None:
        """Raises ``BadFile`` at once if ``path`` has other content, which must not be overwritten."""
        self.path = path
        self.errors = 0  # in this run
        if not path.parent.is_dir():
            raise BadFile(f"The folder {path.parent} does not exist. Create it, or choose another file.")
        self._read()

    def resume(self, questions: list[str]) -> list[Question]:
        """Remove the errors of earlier runs, and return the questions that have no answer."""
        answered = [record for record in self._read() if "answer" in record]
        self._replace(answered)
        counts = Counter(record["question"] for record in answered)
        seen: Counter[str] = Counter()
        missing = []
        for text in questions:
            if seen[text] >= counts[text]:
                missing.append(Question(text, seen[text]))
            seen[text] += 1
        return missing

    def add(self, question: str, **outcome: str) -> None:
        """Append an ``answer`` or an ``error``. If a power cut loses the line, the task still has its content."""
        with self.path.open("ab") as file:
            file.write(_line({"question": question, **outcome}))
        self.errors += "error" in outcome

    def sort(self, questions: list[str]) -> None:
        """Put the lines into the order of the questions. Answers to questions that were removed stay, at the end."""
        places: dict[str, list[int]] = {}
        for place, text in enumerate(questions):
            places.setdefault(text, []).append(place)

        def place_of(record: dict[str, str]) -> int:
            free = places.get(record["question"])
            return free.pop(0) if free else len(questions)

        self._replace(sorted(self._read(), key=place_of))

    def _read(self) -> list[dict[str, str]]:
        # After a power cut, a file may end in zeros.
        content = self.path.read_bytes().rstrip(b"\0") if self.path.exists() else b""
        lines = content.split(b"\n")
        records = []
        for number, line in enumerate(lines, 1):
            try:
                record = json.loads(line)
            except ValueError:
                was_cut_short = number == len(lines) and LINE_START.startswith(line[: len(LINE_START)])
                if was_cut_short or not line.strip():
                    continue
                record = None
            if not _is_record(record):
                raise BadFile(f"{self.path}, line {number}: this is no answer. Remove it, or choose another file.")
            records.append(record)
        return records

    def _replace(self, records: list[dict[str, str]]) -> None:
        """A crash leaves either the old content or the new."""
        draft = self.path.with_name(f"{self.path.name}.new")
        with draft.open("wb") as file:
            file.writelines(map(_line, records))
            file.flush()
            os.fsync(file.fileno())
        draft.replace(self.path)


def _is_record(value: object) -> bool:
    has_question = isinstance(value, dict) and isinstance(value.get("question"), str)
    return has_question and ("answer" in value or "error" in value)


def _line(record: dict[str, str]) -> bytes:
    return json.dumps(record, ensure_ascii=False).encode() + b"\n"
