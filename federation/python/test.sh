#!/usr/bin/env bash
# Installs the package into a new virtual environment, lints it, and tests it against real sites on the loopback
# interface. Needs Python 3.10 or later, git and a package index.
#
#   [PYTHON=python3.10] test.sh BIN_DIR [PYTEST_ARGUMENT…]
#
# BIN_DIR has `federation` and `gpu-agent`.
set -euo pipefail
programs="$(realpath "${1:?usage: test.sh BIN_DIR [PYTEST_ARGUMENT…]}")"
shift
cd "$(dirname "$0")"
venv="$(mktemp -d)"
trap 'rm -rf "$venv"' EXIT
"${PYTHON:-python3}" -m venv "$venv"
export PATH="$programs:$venv/bin:$PATH" PYTHONDONTWRITEBYTECODE=1 MYPY_CACHE_DIR="$venv/mypy-cache"
export SPILLWAY_ELECTION_TIMEOUT="${SPILLWAY_ELECTION_TIMEOUT:-1s}"
pip install --quiet --disable-pip-version-check '.[test]'
ruff check --no-cache
ruff format --no-cache --check
mypy
pytest "$@"
