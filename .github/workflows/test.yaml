# `cargo xtask test` for pull requests and main, with the scenarios on kind. Each part has a machine of its own.
name: test
on:
  pull_request:
  push:
    branches: [main]
  workflow_call:
permissions:
  contents: read
concurrency:
  group: test-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}
jobs:
  test:
    strategy:
      fail-fast: false
      matrix:
        part: [sources, crates, bugs, clients, faults, kubernetes]
    uses: ./.github/workflows/xtask.yaml
    with:
      arguments: test ${{ matrix.part }}
      minutes: 120
