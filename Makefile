# Everything here sets itself up: `make demo` on a fresh clone is enough.
# uv is used where it is installed, else python -m venv and pip. PYTHON=… chooses the interpreter (3.11 or later), and VENV=… a
# folder of its own for it; TESTS=… are the files and options that `make test` gives to pytest.

SHELL  := /bin/sh
VENV   := .venv
BIN    := $(VENV)/bin
STAMP  := $(VENV)/.installed
READY  := $(VENV)/.ready
SERVICES := .venv-services
WINDOWS := .venv-windows
PREVIOUS_COMMIT := e917dea
PREVIOUS := .venv-$(PREVIOUS_COMMIT)
PYTHON ?= $(shell for p in python3.14 python3.13 python3.12 python3.11 python3 python; do \
            $$p -c 'import sys, venv, ensurepip; sys.exit(not (3, 11) <= sys.version_info < (3, 15))' 2>/dev/null \
            && { echo $$p; break; }; done)

SUPPORTED := >=3.11,<3.15

# Where this is set (many containers do) each process compiles everything anew: 0.3 s of a processor for every node.
unexport PYTHONDONTWRITEBYTECODE

.PHONY: help demo quick test test-releases test-services test-windows soak fuzz lint docs bench performance format clean
.SILENT:

help:
	echo "make demo    three real nodes on this machine: discover, share, cut, heal, kill, recover"
	echo "make quick   the tests of the core, with fewer examples; about a minute"
	echo "make test    all tests but the slowest, TESTS='-m slow' (those that need network namespaces are skipped where there are none)"
	echo "make test-releases   the programs and data of all releases still work"
	echo "make test-services   the tests with outside servers, for those that are installed (.ci/install-services $(SERVICES))"
	echo "make test-windows    the tests that apply to Windows, under Wine (Linux on x86-64, with micromamba)"
	echo "make soak    the product held to its figures: overload, cuts, 100 kills; minutes, and root for namespaces"
	echo "make fuzz    hostile bytes at every door, guided by coverage, for FUZZ_SECONDS=600 (Linux on x86-64: atheris)"
	echo "make lint    ruff and mypy"
	echo "make docs    the manual and the API reference, as a site in site/"
	echo "make bench   measurements, each beside its reference"
	echo "make performance     writes docs/performance.md from one run; half an hour on an idle Linux machine"

demo: $(READY)
	$(BIN)/gossamer demo

CORE := tests/crdt tests/transport tests/mesh/protocol tests/mesh/state tests/mesh/messaging tests/mesh/test_node.py

quick: $(STAMP)
	$(BIN)/python -m pytest --numprocesses auto --dist loadfile --hypothesis-profile few $(CORE) $(TESTS)

test: $(STAMP)
	$(BIN)/python -m pytest --numprocesses auto --dist loadfile $(TESTS)

test-releases: $(STAMP)
	$(BIN)/python -m pytest --numprocesses auto -m 'released and not previous' tests/released $(TESTS)

test-previous: $(STAMP) $(PREVIOUS)/.installed
	GOSSAMER_PREVIOUS_PYTHON=$(abspath $(PREVIOUS))/bin/python $(BIN)/python -m pytest --numprocesses auto -m previous tests/released $(TESTS)

test-services soak: export PATH := $(PATH):$(abspath $(SERVICES))/bin

test-services: $(VENV)/.adapters
	$(BIN)/python -m pytest -m 'services and not soak' -rfEs tests/deploy tests/mesh/extensions $(TESTS)

test-windows: $(STAMP) $(WINDOWS)/.installed
	.ci/test-windows $(WINDOWS) --numprocesses 2 --dist loadfile --max-worker-restart 0 --hypothesis-profile few $(TESTS)
	GOSSAMER_WINDOWS=$(WINDOWS) $(BIN)/python -m pytest tests/wine

soak: $(VENV)/.adapters
	GOSSAMER_PATIENCE=1 GOSSAMER_KILLS=100 GOSSAMER_TASKS=10000 $(BIN)/python -m pytest -m 'services or not services' --timeout 3600 $(TESTS)

fuzz: $(STAMP)
	$(BIN)/python -m tests.fuzz --seconds $${FUZZ_SECONDS:-600}

lint: $(STAMP)
	$(BIN)/ruff check .
	$(BIN)/ruff format --check .
	$(BIN)/mypy

docs: $(VENV)/.docs
	$(BIN)/python -m mkdocs build --strict
	echo "make: open site/index.html"

format: $(STAMP)
	$(BIN)/ruff format .
	$(BIN)/ruff check --fix .

bench: $(STAMP) $(VENV)/.bench
	$(BIN)/python -m gossamer.bench

performance: $(VENV)/.bench
	$(BIN)/python -m bench.performance

clean:
	rm -rf .venv* .mypy_cache .ruff_cache .pytest_cache .hypothesis dist site

# A stamp is older than pyproject.toml when dependencies changed: then everything is installed again. The demo needs gossamer
# alone, a third of it all. Where the libraries that our values are compared with, or the fuzzer, have no wheel, their tests
# are skipped and everything else runs.
INSTALL = $(shell command -v uv >/dev/null 2>&1 && echo "uv pip install --quiet --python $(BIN)/python" \
            || echo "$(BIN)/python -m pip install --quiet --disable-pip-version-check --no-input")
$(READY): pyproject.toml
	echo "make: installing gossamer into $(VENV), once" >&2
	if command -v uv >/dev/null 2>&1; then \
	  test -x $(BIN)/python || uv venv --quiet --python "$(or $(PYTHON),$(SUPPORTED))" $(VENV) || exit 1; \
	else \
	  test -n "$(PYTHON)" || { echo "make: needs Python 3.11 or later (with venv), or uv: https://docs.astral.sh/uv" >&2; exit 1; }; \
	  test -x $(BIN)/python || $(PYTHON) -m venv $(VENV) || exit 1; \
	fi
	$(INSTALL) --editable .
	touch $(READY)

$(STAMP): $(READY)
	echo "make: installing what tests and checks need, once" >&2
	$(INSTALL) --editable '.[dev]'
	for extra in fuzz others a2a mcp otel yjs; do \
	  $(INSTALL) --only-binary loro --only-binary pycrdt --only-binary atheris --editable ".[$$extra]" \
	    || echo "make: the extra '$$extra' has no wheels for this Python; the tests that need it are skipped" >&2; \
	done
	touch $(STAMP)

$(VENV)/.adapters: $(STAMP)
	echo "make: installing the clients of the adapters, once" >&2
	$(INSTALL) --editable '.[adapters]'
	touch $(VENV)/.adapters

$(VENV)/.docs: $(READY)
	echo "make: installing what the site needs, once" >&2
	$(INSTALL) --editable '.[docs]'
	touch $(VENV)/.docs

$(VENV)/.bench: $(STAMP)
	$(INSTALL) --editable '.[bench]'
	touch $(VENV)/.bench

$(WINDOWS)/.installed: pyproject.toml .ci/install-windows
	echo "make: installing Wine, and Python for Windows into $(WINDOWS), once" >&2
	.ci/install-windows $(WINDOWS)
	touch $(WINDOWS)/.installed

$(PREVIOUS)/.installed:
	echo "make: installing the previous release into $(PREVIOUS), once" >&2
	$(PYTHON) -m venv $(PREVIOUS)
	git archive --prefix=source/ $(PREVIOUS_COMMIT) | tar -x -C $(PREVIOUS)
	$(PREVIOUS)/bin/pip install --quiet './$(PREVIOUS)/source[a2a,mcp,test]'
	touch $@
