name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ci-${{ github.event.pull_request.number || github.sha }}
  cancel-in-progress: true

jobs:
  x86-64:
    strategy:
      fail-fast: false
      matrix:
        # Stages that need the same build share a job. Separate jobs keep the builds within a runner's disk.
        stages:
          - lint scripts dependencies
          - comparisons package suites operations
          - quick-tests
          - slow-tests
    uses: ./.github/workflows/debian.yml
    with:
      command: .ci/run ${{ matrix.stages }}

  arm64:
    uses: ./.github/workflows/debian.yml
    with:
      runner: ubuntu-24.04-arm
      command: .ci/run quick-tests
