"""The cases of ``multiprocessing`` with the start method "spawn". CPython's own modules for them differ by version."""

from test._test_multiprocessing import install_tests_in_module_dict

install_tests_in_module_dict(globals(), "spawn")
