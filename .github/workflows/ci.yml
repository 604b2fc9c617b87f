name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: true

jobs:
  test:
    name: make ${{ matrix.target }}
    strategy:
      fail-fast: false
      matrix:
        target: [test, matrix, test-ci-rest] # the parts of .ci/run
    runs-on: ubuntu-latest
    timeout-minutes: 90
    # `make test` installs its servers and Chromium by their Debian names.
    container:
      image: python:3.15-bookworm
      # The tests kill processes, which init must reap, and keep their files in /dev/shm.
      options: --init --tmpfs /dev/shm:rw,exec,size=6g
    steps:
      - name: Install the tools
        run: |
          apt-get update
          apt-get install --yes --no-install-recommends procps
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0 # The upgrade tests take the releases from the history.
          persist-credentials: false
      - name: Install micromamba, for the newest servers
        if: matrix.target == 'matrix'
        uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
      - run: make ${{ matrix.target }}
