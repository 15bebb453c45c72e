#!/usr/bin/env bash
# Lints the browser tests, and runs them in Chromium against real sites on the loopback interface. Needs Python 3.10
# or later, Node.js 20 or later, an installed Chromium and the package indexes of both languages.
#
#   [PYTHON=python3.10] [CHROMIUM=/usr/bin/chromium] [SCREENSHOTS=DIR] test.sh BIN_DIR [PYTEST_ARGUMENT…]
#
# BIN_DIR has `federation` and `gpu-agent`. The screenshots of all screens are kept in SCREENSHOTS.
set -euo pipefail
programs="$(realpath "${1:?usage: test.sh BIN_DIR [PYTEST_ARGUMENT…]}")"
shift
tools="$(mktemp -d)"
trap 'rm -rf "$tools"' EXIT
SCREENSHOTS="$(realpath --canonicalize-missing "${SCREENSHOTS:-$tools/screenshots}")"
cd "$(dirname "$0")"
"${PYTHON:-python3}" -m venv "$tools"
export PATH="$programs:$tools/bin:$PATH" PYTHONDONTWRITEBYTECODE=1 MYPY_CACHE_DIR="$tools/mypy-cache"
export SCREENSHOTS NODE_MODULES="$tools/node_modules"
pip install --quiet --disable-pip-version-check --requirement requirements.txt
cp ../package.json "$tools"
npm install --prefix "$tools" --omit=dev --ignore-scripts --no-audit --no-fund --loglevel=error >/dev/null
ruff check --no-cache
ruff format --no-cache --check
mypy
pytest "$@"
