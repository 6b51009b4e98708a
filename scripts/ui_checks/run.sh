#!/bin/sh
# Runs ESLint and the TypeScript compiler on the web UI. The first run installs them beside this file,
# and fetches Node.js 26 from conda-forge if the machine has none that new.
set -eu
cd "$(dirname "$0")"
if ! node -e 'process.exit(+(parseInt(process.versions.node) < 26))' 2>/dev/null; then
    own=$(cd ../.. && pwd)/.venv/tools/node
    [ -x "$own/bin/node" ] || ../../.venv/bin/python -m hostd.installation conda "$own" 'nodejs>=26'
    PATH=$own/bin:$PATH
fi
if ! cmp -s package-lock.json node_modules/.installed-lock.json; then
    npm ci --ignore-scripts --loglevel=error
    cp package-lock.json node_modules/.installed-lock.json
fi
cd ../..
scripts/ui_checks/node_modules/.bin/eslint --config scripts/ui_checks/eslint.config.js --max-warnings 0 ui
scripts/ui_checks/node_modules/.bin/tsc --project ui/jsconfig.json
