# This workflow passes actionlint, but has not run yet. Nothing has run on macOS, and Windows was tested only under Wine.
name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 4 * * 1"
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  gate:
    runs-on: ubuntu-latest
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v7
      - uses: actions/setup-python@v7
        with:
          python-version: "3.15"
      - run: .ci/run

  fast-tests:
    strategy:
      fail-fast: false
      matrix:
        os: [ubuntu-latest, macos-latest]
    runs-on: ${{ matrix.os }}
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v7
      - uses: actions/setup-python@v7
        with:
          python-version: "3.15"
      - run: make demo test PYTHON=python

  windows:
    runs-on: windows-latest
    timeout-minutes: 45
    defaults:
      run:
        shell: bash
    steps:
      - uses: actions/checkout@v7
      - uses: actions/setup-python@v7
        with:
          python-version: "3.15"
      - run: python -m pip install --constraint constraints.txt --editable '.[dev]'
      - run: gossamer demo
      - name: The tests that meet real sockets, files, threads or processes
        run: |
          selection=$(sed '/^#/d' tests/windows/selection.txt | tr -d '\r' | xargs)
          python -m pytest --numprocesses auto --dist loadfile --hypothesis-profile few -o "testpaths=$selection"

  # Shows a breaking release of a dependency before users meet it, and whether aiohttp's bound can be raised.
  newest-versions:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-latest
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v7
      - uses: actions/setup-python@v7
        with:
          python-version: "3.15"
      - run: make test-all PYTHON=python CONSTRAINTS=
      - run: .venv/bin/python -m pip install --upgrade aiohttp
      - run: .venv/bin/python -m pytest tests/transport
