name: Test

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: test-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    container:
      # A newer Rust brings new lints, so it is chosen here.
      image: rust:1.100-bookworm
      # Tests mount disks, make network namespaces, and keep their clusters in memory.
      options: --init --privileged --shm-size 8g
    env:
      # Nothing is compiled twice here, or debugged.
      CARGO_INCREMENTAL: 0
      CARGO_PROFILE_DEV_CODEGEN_UNITS: 1
      CARGO_PROFILE_DEV_DEBUG: false
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - name: Prepare
        run: |
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
          rustup component add clippy rustfmt
      - name: Install Helm
        uses: azure/setup-helm@v4
      - run: make test
      - uses: actions/upload-artifact@v4
        if: failure()
        with:
          name: test-logs
          path: target/test-logs
