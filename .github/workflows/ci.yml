# This workflow has not run on GitHub; make lint checks it with actionlint.
# It only calls the project's own targets, so that a checkout can repeat each step.
name: CI

on:
  push:
    branches: [main]
    tags: ["v*"]
  pull_request:

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # The tests run the code of earlier releases.
          persist-credentials: false
      # Ubuntu lacks some of the tests' tools, so the strict .ci/run needs a runner with Debian 12.
      - run: sudo make lint type test

  bundle:
    if: github.ref_type == 'tag'
    needs: test
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: sudo make bundle URL="$GITHUB_SERVER_URL/$GITHUB_REPOSITORY/releases/download/$GITHUB_REF_NAME"
      # Attach these files to the tag's release, which is where their install.sh looks.
      - uses: actions/upload-artifact@v5
        with:
          name: dist
          path: dist/
          if-no-files-found: error
