"""``subprocess`` and asyncio's subprocesses: streams, statuses, signals and process groups."""

import asyncio
import os
import signal
import subprocess
import sys
from pathlib import Path

PIPE = subprocess.PIPE
SLEEPER = "import time; print(flush=True); time.sleep(1000)"


def python(code, **options):
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, check=False, **options)
    return done.returncode, done.stdout[:20], len(done.stdout), done.stderr.splitlines()[-1:]


async def talk():
    child = await asyncio.create_subprocess_exec(sys.executable, "-c", "print(input()[::-1])", stdin=PIPE, stdout=PIPE)
    print(await child.communicate(b"abc\n"), child.returncode)


print(python("import sys; sys.stdout.write(sys.stdin.read().upper())", input=b"x" * 300_000))
print(python("print(open('/dev/stdin').read())", input=b"by name"))
print(Path(sys.orig_argv[1]).name, python("import sys; print(sys.orig_argv[1])"))
print(python("1 / 0"), python("raise SystemExit(259)"), python("raise SystemExit('why')"))
print(python("import os; print(os.environ['A'], 'HOME' in os.environ)", env={"A": "b"}))
print(python(f"import os; print(os.getppid() == {os.getpid()})"))
with Path("log").open("w") as log:
    subprocess.run([sys.executable, "-c", "print('logged')"], stdout=log, check=True)
print(Path("log").read_text())
with subprocess.Popen([sys.executable, "-c", SLEEPER], stdout=PIPE, start_new_session=True) as child:
    child.stdout.readline()
    try:
        child.wait(0.05)
    except subprocess.TimeoutExpired:
        os.killpg(child.pid, signal.SIGTERM)
print(child.returncode)
try:
    subprocess.run(["./no-such-program"], check=False)
except FileNotFoundError as error:
    print(error)
asyncio.run(talk())
