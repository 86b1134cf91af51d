"""The timers, threads, processes and temporary files behind the real ``Env``."""
