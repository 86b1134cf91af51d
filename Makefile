# Everything here sets itself up: `make demo` on a fresh clone is enough.
# uv is used where it is installed, else python -m venv and pip. PYTHON=… chooses the interpreter (3.15 or later), and VENV=… a
# folder of its own for it. TESTS=… are files and options for pytest. CONSTRAINTS= installs the newest versions instead of the pinned ones.

SHELL  := /bin/sh
VENV   := .venv
BIN    := $(VENV)/bin
STAMP  := $(VENV)/.installed
READY  := $(VENV)/.ready
FAST   := $(VENV)/.fast-tests
CONSTRAINTS := constraints.txt
SERVICES := .venv-services
WINDOWS := .venv-windows
VM := .venv-vm
# atheris and Ray have no build for Python 3.15, so these two environments have 3.14.
FUZZ := .venv-fuzz
RAY := .venv-ray
# The previous release, named for its commit.
PREVIOUS := .venv-2f9621c4b
PYTHON ?= $(shell for p in python3.15 python3 python; do \
            $$p -c 'import sys, venv, ensurepip; sys.exit(sys.version_info < (3, 15))' 2>/dev/null \
            && { echo $$p; break; }; done)

SECONDS_EACH := 120
SUPPORTED := >=3.15

# Where this is set (many containers do) each process compiles everything anew: 0.3 s of a processor for every node.
unexport PYTHONDONTWRITEBYTECODE

.PHONY: help demo test test-all test-releases test-previous test-regressions test-services test-windows test-vm coverage
.PHONY: durations constraints soak fuzz lint docs bench bench-ray performance format clean
.SILENT:

help:
	echo "make demo              three real nodes on this machine: discovery, a partition, a crash and recovery"
	echo "make test              the fast tests of every feature, in about three minutes; with TESTS=PATH, all tests there"
	echo "make test-all          all tests except those marked slow, in about 25 minutes"
	echo "make test-releases     the data of every release opens, and the names and programs of the previous one work"
	echo "make test-previous     a rolling upgrade from the previous release, which is installed from the git history"
	echo "make test-regressions  whole programs that once met a fault, or that a fix could have broken"
	echo "make test-services     the tests with outside servers, for those that are installed (.ci/install-services $(SERVICES))"
	echo "make test-windows      the tests that apply to Windows, under Wine (Linux on x86-64, with micromamba)"
	echo "make test-vm           systemd, Docker, Kubernetes and power failures on an emulated machine; slow (Debian on x86-64, root, micromamba)"
	echo "make coverage          the lines that the fast tests run, or those of TESTS=…, as a table and in htmlcov/"
	echo "make durations         times all tests, and chooses the fast ones anew"
	echo "make constraints       pins new dependencies in constraints.txt, with uv; UPGRADE=1 also raises the others"
	echo "make soak              the long tests of TESTS=…, each for SECONDS_EACH=120 with new seeds; some need root"
	echo "make fuzz              fuzzes the parsers for FUZZ_SECONDS=600 (Linux on x86-64; on Python 3.14, as atheris needs)"
	echo "make lint              ruff and mypy"
	echo "make docs              the manual and the API reference, as a site in site/"
	echo "make bench             measurements, each beside its reference, except Ray, which has no build for Python 3.15"
	echo "make bench-ray         calls and tasks beside Ray, on Python 3.14"
	echo "make performance       writes docs/reference/performance.md from one run, on Python 3.14 for Ray; about an hour on an idle Linux machine"

demo: $(READY)
	$(BIN)/gossamer demo

PYTEST := pytest --numprocesses auto --dist loadfile

test: $(if $(TESTS),$(STAMP),$(FAST))
	$(BIN)/python -m $(PYTEST) $(or $(TESTS),--tier fast)

test-all: $(STAMP)
	$(BIN)/python -m $(PYTEST) $(TESTS)

durations: $(STAMP)
	$(BIN)/python -m $(PYTEST) --record-tiers

coverage: $(STAMP)
	$(BIN)/coverage erase
	$(BIN)/coverage run -m $(PYTEST) $(or $(TESTS),--tier fast)
	$(BIN)/coverage combine --quiet
	$(BIN)/coverage html --quiet
	$(BIN)/coverage report

# The pins also serve the stages that need Python 3.14.
constraints:
	uv pip compile --quiet --universal --python-version 3.14 --no-annotate --custom-compile-command "make constraints" \
	  $(if $(UPGRADE),--upgrade) --extra dev --extra docs --extra others pyproject.toml --output-file constraints.txt

test-releases: $(STAMP)
	$(BIN)/python -m pytest --numprocesses auto -m 'released and not previous' tests/released $(TESTS)

test-previous: $(STAMP) $(PREVIOUS)/.installed
	GOSSAMER_PREVIOUS_PYTHON=$(abspath $(PREVIOUS))/bin/python \
	  $(BIN)/python -m pytest --numprocesses auto -m previous tests/released tests/mesh/read_paths $(TESTS)

test-regressions: $(STAMP)
	$(BIN)/python -m pytest --numprocesses auto -m regression tests/regressions $(TESTS)

test-services soak: export PATH := $(PATH):$(abspath $(SERVICES))/bin

test-services: $(VENV)/.adapters
	$(BIN)/python -m pytest -m 'services and not soak' -rfEs tests/deploy tests/mesh/extensions tests/mesh/integrations $(TESTS)

test-windows: $(STAMP) $(WINDOWS)/.installed
	.ci/test-windows $(WINDOWS) --numprocesses 2 --dist loadfile --max-worker-restart 0 --hypothesis-profile few $(TESTS)
	GOSSAMER_WINDOWS=$(WINDOWS) $(BIN)/python -m pytest tests/wine

test-vm: export PATH := $(abspath $(SERVICES))/bin:$(PATH)
test-vm: $(STAMP)
	.ci/install-vm $(VM)
	GOSSAMER_VM=$(VM) $(BIN)/python -m pytest --timeout 3600 $(or $(TESTS),tests/vm)

soak: $(VENV)/.adapters
	GOSSAMER_PATIENCE=1 GOSSAMER_KILLS=100 GOSSAMER_TASKS=10000 $(BIN)/python -m pytest -m 'services or not services' --timeout 3600 \
	  --seconds-each $(SECONDS_EACH) $(TESTS)

fuzz: $(FUZZ)/.installed
	$(FUZZ)/bin/python -m tests.fuzz --seconds $${FUZZ_SECONDS:-600}

lint: $(STAMP)
	$(BIN)/ruff check .
	$(BIN)/ruff format --check .
	$(BIN)/mypy

docs: $(VENV)/.docs
	$(BIN)/python -m mkdocs build --strict
	echo "make: the search needs a server. Run this command, and open http://127.0.0.1:8000/"
	echo "$(BIN)/python -m http.server --bind 127.0.0.1 --directory site 8000"

format: $(STAMP)
	$(BIN)/ruff format .
	$(BIN)/ruff check --fix .

bench: $(STAMP) $(VENV)/.bench
	$(BIN)/python -m bench

bench-ray: $(RAY)/.installed
	$(RAY)/bin/python -m bench agents tasks

performance: $(RAY)/.installed
	$(RAY)/bin/python -m bench.performance

clean:
	rm -rf .venv* .mypy_cache .ruff_cache .pytest_cache .hypothesis .coverage htmlcov dist site

# A stamp is older than pyproject.toml or the pins when dependencies have changed, and everything is then installed again. The
# variables also reach the environment in which gossamer is built. Python compiles the modules that it uses, so pip need not.
PINNED = $(foreach name,UV_CONSTRAINT UV_BUILD_CONSTRAINT PIP_CONSTRAINT PIP_BUILD_CONSTRAINT,$(CONSTRAINTS:%=$(name)=%))
INSTALL = $(PINNED) $(shell command -v uv >/dev/null 2>&1 && echo "uv pip install --quiet --python $(BIN)/python" \
            || echo "$(BIN)/python -m pip install --quiet --disable-pip-version-check --no-input --no-compile")
$(READY): pyproject.toml $(CONSTRAINTS)
	echo "make: installing gossamer into $(VENV), once" >&2
	if command -v uv >/dev/null 2>&1; then \
	  test -x $(BIN)/python || uv venv --quiet --python "$(or $(PYTHON),$(SUPPORTED))" $(VENV) || exit 1; \
	else \
	  test -n "$(PYTHON)" || { echo "make: needs Python 3.15 or later (with venv), or uv: https://docs.astral.sh/uv" >&2; exit 1; }; \
	  test -x $(BIN)/python || $(PYTHON) -m venv $(VENV) || exit 1; \
	fi
	$(INSTALL) --editable .
	touch $(READY)

$(FAST): $(READY)
	echo "make: installing what the fast tests need, once" >&2
	$(INSTALL) --editable '.[fast-tests]'
	touch $(FAST)

$(STAMP): $(READY)
	echo "make: installing what all tests and checks need, once" >&2
	$(INSTALL) --editable '.[dev]'
	$(INSTALL) --only-binary loro --only-binary pycrdt --editable '.[others]' \
	  || echo "make: the extra 'others' has no wheels for this system; the tests that need it are skipped" >&2
	touch $(FAST) $(STAMP)

$(VENV)/.adapters: $(STAMP)
	echo "make: installing the clients of the adapters, once" >&2
	$(INSTALL) --editable '.[adapters]'
	touch $(VENV)/.adapters

$(VENV)/.docs: $(READY)
	echo "make: installing what the site needs, once" >&2
	$(INSTALL) --editable '.[docs]'
	touch $(VENV)/.docs

# The rivals in the benches may need other versions of some pinned packages.
$(VENV)/.bench: $(STAMP)
	$(filter-out $(PINNED),$(INSTALL)) --editable '.[bench]'
	touch $(VENV)/.bench

$(FUZZ)/.installed: pyproject.toml $(CONSTRAINTS) .ci/install-3.14
	echo "make: installing atheris and gossamer for Python 3.14 into $(FUZZ), once" >&2
	$(PINNED) .ci/install-3.14 $(FUZZ) fast-tests,fuzz
	touch $@

$(RAY)/.installed: pyproject.toml .ci/install-3.14
	echo "make: installing Ray, the other rivals and gossamer for Python 3.14 into $(RAY), once" >&2
	.ci/install-3.14 $(RAY) bench,dev
	touch $@

$(WINDOWS)/.installed: pyproject.toml constraints.txt .ci/install-windows
	echo "make: installing Wine, and Python for Windows into $(WINDOWS), once" >&2
	.ci/install-windows $(WINDOWS)
	touch $(WINDOWS)/.installed

$(PREVIOUS)/.installed: .venv-%/.installed:
	echo "make: installing the release $* into $(@D), once" >&2
	$(PYTHON) -m venv $(@D)
	git archive --prefix=source/ $* | tar -x -C $(@D)
	$(@D)/bin/pip install --quiet --no-compile --constraint constraints.txt './$(@D)/source[a2a,mcp,test]' sqlalchemy
	touch $@
