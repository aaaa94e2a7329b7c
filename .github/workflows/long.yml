name: long

on:
  schedule:
    - cron: "17 2 * * 6"
  workflow_dispatch:

permissions:
  contents: read

env:
  # The checkout belongs to another user than the container's.
  GIT_CONFIG_COUNT: 1
  GIT_CONFIG_KEY_0: safe.directory
  GIT_CONFIG_VALUE_0: "*"
  # Each job builds once, and its disk is small.
  CARGO_INCREMENTAL: 0

jobs:
  # All suites get this program, so that no job needs the time and the disk for a release build.
  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    container: rust:1.100.1-bookworm
    steps:
      - uses: actions/checkout@v4
        with: { persist-credentials: false }
      - uses: actions/cache@v4
        with:
          path: |
            /usr/local/cargo/registry
            target/release
          key: release-${{ hashFiles('Cargo.*', 'tests/loom/Cargo.*', '.github/workflows/test.yml') }}
      - run: cargo build --locked --release
      - uses: actions/upload-artifact@v4
        with: { name: program, path: target/release/fencegate, if-no-files-found: error }

  suite:
    name: ${{ matrix.suite }}
    needs: build
    runs-on: ubuntu-24.04
    # .ci/long ends a suite after four hours, which leaves time to keep its logs.
    timeout-minutes: 330
    # As in test.yml.
    container:
      image: rust:1.100.1-bookworm
      options: --init --privileged
    strategy:
      fail-fast: false
      matrix:
        # `setup` is the argument of .ci/setup. contributing/testing.md names the suites that are left out.
        include:
          - { suite: audit, setup: --audit }
          - { suite: h2-front }
          - { suite: through-hold }
          - { suite: upload-cuts }
          - { suite: book }
          - { suite: mistakes }
          - { suite: kubernetes }
          - { suite: bare-debian-12, setup: --image }
          - { suite: bare-no-sudo, setup: --image }
          - { suite: bare-sudo, setup: --image }
          - { suite: outages }
          - { suite: bad-days-10min, setup: --peers }
          - { suite: chaos-10min }
          - { suite: fuzz-30s-each, setup: --fuzz }
          - { suite: last-release }
          - { suite: ignored, setup: --long, go: true }
          - { suite: lake, setup: --lake }
          - { suite: services }
          - { suite: models }
          - { suite: versions }
          - { suite: clusters, setup: --clusters, go: true }
          - { suite: suites, setup: --long, go: true }
          - { suite: image, setup: --image }
          - { suite: install, setup: --install }
          - { suite: artifacts, setup: --release }
          - { suite: ignored-locks, setup: --long, go: true }
          - { suite: all-longer, setup: --long, go: true }
    steps:
      # Some suites build an earlier release from the history.
      - uses: actions/checkout@v4
        with: { fetch-depth: 0, persist-credentials: false }
      - uses: mamba-org/setup-micromamba@v2
        with: { init-shell: none }
      - run: .ci/toolchains /usr/local
      # test.yml saves it.
      - uses: actions/cache/restore@v4
        with:
          path: |
            /usr/local/cargo/registry
            target/debug
            target/loom
          key: debug-${{ hashFiles('Cargo.*', 'tests/loom/Cargo.*', '.github/workflows/test.yml') }}
      - if: matrix.go
        uses: actions/setup-go@v5
        with: { go-version: "1.27", cache: false }
      - run: .ci/setup ${{ matrix.setup }}
      - uses: actions/download-artifact@v4
        with: { name: program, path: target/program }
      # An artifact loses the mode of its files.
      - run: chmod +x target/program/fencegate
      - run: FENCEGATE_BIN="$PWD/target/program/fencegate" .ci/long ${{ matrix.suite }}
      - if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: logs-${{ matrix.suite }}
          path: |
            target/long/*/*.log
            target/bare/*.log
            target/fuzz/found
            target/suites/postgres-*/*.log
            target/suites/postgres-*/*.diffs
            target/suites/runs/*/*.log
            target/tmp/chaos
            target/tmp/clusters-logs
            target/tmp/outages-logs
