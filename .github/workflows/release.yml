name: release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  test:
    uses: ./.github/workflows/test.yml

  # It has no cache, so that only the tag's sources go into the published files.
  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 180
    # As in test.yml.
    container:
      image: rust:1.100.1-bookworm
      options: --init --privileged
    env:
      GIT_CONFIG_COUNT: 1
      GIT_CONFIG_KEY_0: safe.directory
      GIT_CONFIG_VALUE_0: "*"
    steps:
      - uses: actions/checkout@v4
        with: { fetch-depth: 0, persist-credentials: false }
      - uses: mamba-org/setup-micromamba@v2
        with: { init-shell: none }
      - run: .ci/toolchains /usr/local
      - run: .ci/setup --release
      - run: .ci/artifacts "$GITHUB_REF_NAME"
      - run: .ci/try-artifacts
      - uses: actions/upload-artifact@v4
        with: { name: artifacts, path: target/artifacts, if-no-files-found: error }

  # Only this job may write, and it runs no code of a dependency.
  publish:
    needs: [test, build]
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/checkout@v4
        with: { persist-credentials: false }
      - uses: actions/download-artifact@v4
        with: { name: artifacts, path: target/artifacts }
      - run: .ci/publish "$GITHUB_REF_NAME"
        env:
          GH_TOKEN: ${{ github.token }}
