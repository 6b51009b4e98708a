#!/bin/sh
# Runs ESLint and the TypeScript compiler on the web UI. The first run installs them beside this file.
set -eu
cd "$(dirname "$0")"
if ! cmp -s package-lock.json node_modules/.installed-lock.json; then
    npm ci --ignore-scripts --loglevel=error
    cp package-lock.json node_modules/.installed-lock.json
fi
cd ../..
scripts/ui_checks/node_modules/.bin/eslint --config scripts/ui_checks/eslint.config.js --max-warnings 0 ui
scripts/ui_checks/node_modules/.bin/tsc --project ui/jsconfig.json
