#!/bin/sh
# Runs Prettier, ESLint and the TypeScript compiler on the web UI. With --write, it only formats.
# The first run installs them beside this file, and fetches Node.js 26 from conda-forge if it must.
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
here=scripts/ui_checks
$here/node_modules/.bin/prettier --config $here/prettier.config.js --ignore-path ui/.prettierignore \
    --log-level warn "${1:---check}" 'ui/**/*.js'
[ "${1:-}" != --write ] || exit 0
$here/node_modules/.bin/eslint --config $here/eslint.config.js --max-warnings 0 \
    --suppressions-location $here/long-lines.json --pass-on-unpruned-suppressions ui
$here/node_modules/.bin/tsc --project ui/jsconfig.json
