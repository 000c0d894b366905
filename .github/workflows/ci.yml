# Runs the parts of .ci/run side by side. A tag, or a start by hand, also runs those of a release.
name: CI

on:
  push:
  pull_request:
  workflow_dispatch:

permissions:
  contents: read

jobs:
  check:
    runs-on: ubuntu-latest
    timeout-minutes: 30
    strategy:
      fail-fast: false
      matrix:
        part: >-
          ${{ fromJSON((github.ref_type == 'tag' || github.event_name == 'workflow_dispatch')
          && '["quick", "integration", "cluster", "faults", "python", "browser", "upgrade", "package", "long", "seeds", "relapses", "chaos-1", "chaos-2", "chaos-3", "alone", "programs", "bench", "fuzz"]'
          || '["quick", "integration", "cluster", "faults", "python", "browser"]') }}
    container:
      # .ci/run installs Debian's packages as root.
      image: node:26-bookworm
      # --privileged: the fault tests mount small disks and create network namespaces. Otherwise they are skipped.
      # --init: the tests kill processes, and something must reap the orphans.
      # --shm-size: a test of the memory limit keeps its data directory in /dev/shm.
      options: --privileged --init --shm-size 1g
    env:
      DEBIAN_FRONTEND: noninteractive
    steps:
      - uses: actions/checkout@v5
        with:
          # The upgrade tests build the last release from the history.
          fetch-depth: 0
          persist-credentials: false

      - name: Let root use the checkout, which belongs to the runner's user
        run: git config --system --add safe.directory "$GITHUB_WORKSPACE"

      # lib/python/check and .ci/run create their own environments with it.
      - uses: mamba-org/setup-micromamba@v2
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
          generate-run-shell: false

      - run: .ci/run ${{ matrix.part }}

  # .ci/run needs Debian, so this job runs only the tests that depend most on the system.
  macos:
    runs-on: macos-latest
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false

      - uses: actions/setup-node@v5
        with:
          node-version: 26

      - run: npm ci && SUITE=systems npm test
