"""Runs a module, and delivers each console event on standard input as Windows does: by CtrlRoutine on a thread."""

import ctypes
import os
import runpy
import sys
import threading


def deliver() -> None:
    while event := os.read(0, 1):
        threading.Thread(target=ctypes.windll.kernelbase.CtrlRoutine, args=(int(event),), daemon=True).start()


if __name__ == "__main__":
    ctypes.windll.kernel32.SetConsoleCtrlHandler(None, False)  # the runner of the tests may ignore Ctrl-C
    threading.Thread(target=deliver, daemon=True).start()
    sys.path[0] = ""
    runpy.run_module(sys.argv.pop(1), run_name="__main__")
