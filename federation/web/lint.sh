#!/usr/bin/env bash
# Checks the types of the page's scripts, and lints them, the stylesheet and the scripts of the browser tests.
# Needs Node.js 26 or later and a package index. Changes nothing in the tree.
set -euo pipefail
cd "$(dirname "$0")"
tools="$(mktemp -d)"
trap 'rm -rf "$tools"' EXIT
cp package.json "$tools"
npm install --prefix "$tools" --ignore-scripts --no-audit --no-fund --loglevel=error >/dev/null
export PATH="$tools/node_modules/.bin:$PATH"
status=0
tsc --project tsconfig.json || status=1
biome lint --error-on-warnings --max-diagnostics=none || status=1
(cd ../e2e/spillway_e2e/browser && biome lint --error-on-warnings --max-diagnostics=none ./*.js) || status=1
exit "$status"
