name: check

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "0 3 * * 1"

permissions:
  contents: read

concurrency:
  # A push must not cancel the weekly run.
  group: ${{ github.workflow }}-${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  check:
    runs-on: ubuntu-latest
    # The browser tests need Debian's Chromium. That of Ubuntu is a snap.
    container:
      image: python:3.15-bookworm
      options: --init --shm-size=1g
    timeout-minutes: ${{ github.event_name == 'schedule' && 180 || 75 }}
    strategy:
      fail-fast: false
      matrix:
        # Each entry is a job, with these parts of .ci/run.
        parts: >-
          ${{ fromJSON(format('["workflow demo check light", "gate", "slow", "browser"{0}]',
          github.event_name == 'schedule' && ', "crossings", "weekly", "models", "without_dev conda free_threaded", "newest", "windows"' || '')) }}
    steps:
      - uses: actions/checkout@v4
      # The checkout belongs to another user than that of the container, and tests call git.
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: actions/setup-node@v4
        with:
          node-version: 26
      # It installs actionlint, other Pythons, and Python for Windows, which runs in Wine.
      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - run: .ci/run ${{ matrix.parts }}
      - uses: actions/upload-artifact@v4
        if: ${{ !cancelled() }}
        with:
          name: reports of ${{ matrix.parts }}
          path: build/reports

  windows:
    runs-on: windows-latest
    timeout-minutes: 60
    strategy:
      fail-fast: false
      matrix:
        python: ["3.15"]
    env:
      PY_PYTHON: ${{ matrix.python }} # the version that `py` starts
    steps:
      - uses: actions/checkout@v4
      - uses: actions/setup-python@v5
        with:
          python-version: ${{ matrix.python }}
      # The commands of docs/reference/platforms.md. Each is a step, because only the last command of a step can fail it.
      - run: py -m venv .venv
      - run: .venv\Scripts\pip install -c constraints.txt -e .
      - run: .venv\Scripts\mpreg-lab demo
      - run: .venv\Scripts\pip install -c constraints.txt -e ".[dev]"
      - run: .venv\Scripts\python scripts\portable.py

  macos:
    runs-on: macos-latest
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v4
      - uses: actions/setup-python@v5
        with:
          python-version: "3.15"
      - run: python3 -m venv .venv && .venv/bin/pip install -c constraints.txt -e . && .venv/bin/mpreg-lab demo
      - run: .venv/bin/pip install -c constraints.txt -e ".[dev]"
      - run: .venv/bin/python scripts/portable.py
