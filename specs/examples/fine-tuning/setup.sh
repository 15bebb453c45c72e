#!/bin/sh
set -e
uv venv
# The first try takes all packages from the node's cache, and does not contact the index.
uv pip install --offline -r requirements.txt 2>/dev/null || uv pip install -r requirements.txt
