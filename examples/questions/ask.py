"""Starts a crew of workers, and lets them answer a file of questions, one on each line:

python examples/questions/ask.py questions.txt answers.jsonl

Each question gets one line of JSON, with its answer or an error. If you interrupt or kill the command, or if there were
errors, run it again: it asks only what has no answer yet. `model.py` explains how to choose the language model.
"""

import argparse
import asyncio
import hashlib
import logging
import shutil
import sys
from pathlib import Path

import crew
import model
from coordinator import answer_all
from files import AnswersFile, BadFile, read_questions

from gossamer import Node, StorageInUse


async def run(questions: list[str], answers: AnswersFile, state: Path) -> None:
    # Each job has a mesh of its own, which admits only processes of this machine.
    mesh = "questions-" + hashlib.sha256(bytes(state)).hexdigest()[:12]
    node = Node("coordinator", mesh=mesh, data=state / "coordinator", listen="127.0.0.1:0")
    async with node, crew.running(node, mesh, state / "workers"):
        await answer_all(node, questions, answers)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("questions", type=Path, help="a text file with one question on each line")
    parser.add_argument("answers", type=Path, help="the JSON Lines file to write, or to continue")
    options = parser.parse_args()
    questions = read_questions(options.questions)
    answers = AnswersFile(options.answers.resolve())
    # The nodes keep the open tasks here, until the job has ended.
    state = answers.path.with_name(f"{answers.path.name}.state")
    if not answers.path.exists():
        shutil.rmtree(state, ignore_errors=True)  # the user starts over, perhaps with another model

    logging.getLogger("gossamer").setLevel(logging.ERROR)  # a warning for each failed try would hide the progress
    sys.stdout.reconfigure(errors="backslashreplace")  # an error may have characters that the terminal lacks
    print(f"Asking {model.description()}.")
    asyncio.run(run(questions, answers, state))
    shutil.rmtree(state, ignore_errors=True)
    if answers.errors:
        sys.exit(f"{answers.errors} of {len(questions)} questions have an error. Run the command again to repeat them.")
    print(f"All {len(questions)} questions are answered in {options.answers}.")


if __name__ == "__main__":
    try:
        main()
    except StorageInUse:
        sys.exit("Another run is writing these answers. Wait for it, or choose another file.")
    except (BadFile, OSError) as failed:
        sys.exit(str(failed))
    except KeyboardInterrupt:
        sys.exit("Interrupted. Run the same command again to continue.")
