# The tests at full length with a fresh seed, the bounds on real time, and the Dockerfiles. A job may take six hours, so
# each part has its own.
name: nightly
on:
  schedule:
    - cron: "17 1 * * *"
  workflow_dispatch:
  workflow_call:
permissions:
  contents: read
jobs:
  all:
    strategy:
      fail-fast: false
      matrix:
        part: [sources, crates, bugs, clients, faults, kubernetes, fuzzing]
    uses: ./.github/workflows/xtask.yaml
    with:
      arguments: test ${{ matrix.part }} --all
  pauses:
    strategy:
      fail-fast: false
      matrix:
        part: [kubernetes, faults, clients, crates]
    uses: ./.github/workflows/xtask.yaml
    with:
      arguments: bench pauses ${{ matrix.part }}
  dockerfile:
    strategy:
      fail-fast: false
      matrix:
        program: [broker, operator]
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    env:
      PROGRAM: ${{ matrix.program }}
    steps:
      - uses: actions/checkout@v4
        with: {persist-credentials: false}
      - run: docker build --file "$PROGRAM/Dockerfile" --tag "mainstay-$PROGRAM" .
      - name: The program starts, and has the version of the label
        run: |
          image="mainstay-$PROGRAM"
          label=$(docker inspect --format '{{index .Config.Labels "org.opencontainers.image.version"}}' "$image")
          diff <(echo "$image $label") <(docker run --rm --read-only "$image" --version)
