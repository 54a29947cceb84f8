name: Release checks

on:
  schedule:
    - cron: "41 1 * * 6"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  default:
    uses: ./.github/workflows/debian.yml
    with:
      # Each job draws a fresh seed. If a check is skipped, the exit status is 77, and the job fails.
      command: .ci/install-packages release && scripts/check-release --seed $((SRANDOM % 1000000000))
      artifact: logs-default
      artifact-path: target/check-release

  # One job for the long selection could exceed a runner's six hours or its disk. Checks whose names have the same first
  # word share a job.
  list:
    runs-on: ubuntu-24.04
    outputs:
      groups: ${{ steps.list.outputs.groups }}
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - id: list
        shell: bash
        run: |
          groups=$(scripts/check-release --long --list | jq -Rnc '[inputs | scan("^[^ -]+")] | unique')
          echo "groups=$groups" >>"$GITHUB_OUTPUT"

  long:
    needs: list
    strategy:
      fail-fast: false
      matrix:
        group: ${{ fromJSON(needs.list.outputs.groups) }}
    uses: ./.github/workflows/debian.yml
    with:
      command: .ci/install-packages release && rustup target add aarch64-unknown-linux-gnu && scripts/check-release --long --seed $((SRANDOM % 1000000000)) ${{ matrix.group }}
      artifact: logs-${{ matrix.group }}
      artifact-path: target/check-release
