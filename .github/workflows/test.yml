name: test

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    # The scripts of .ci install Debian's packages. The tests make namespaces, and need a first process that collects orphans.
    container:
      image: rust:1.100.1-bookworm
      options: --init --privileged
    env:
      # The checkout belongs to another user than the container's.
      GIT_CONFIG_COUNT: 1
      GIT_CONFIG_KEY_0: safe.directory
      GIT_CONFIG_VALUE_0: "*"
    steps:
      - uses: actions/checkout@v4
        with: { fetch-depth: 0, persist-credentials: false }
      - uses: mamba-org/setup-micromamba@v2
        with: { init-shell: none }
      - run: .ci/toolchains /usr/local
      # The built dependencies. This file is in the key, because it names the version of Rust.
      - uses: actions/cache@v4
        with:
          path: |
            /usr/local/cargo/registry
            target/debug
            target/loom
          key: debug-${{ hashFiles('Cargo.*', 'tests/loom/Cargo.*', '.github/workflows/test.yml') }}
      - run: .ci/run

  audit:
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    container: rust:1.100.1-bookworm
    steps:
      - uses: actions/checkout@v4
        with: { persist-credentials: false }
      - uses: mamba-org/setup-micromamba@v2
        with: { init-shell: none }
      - run: .ci/audit
