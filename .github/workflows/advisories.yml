name: Advisories

on:
  schedule:
    - cron: "23 4 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  advisories:
    uses: ./.github/workflows/debian.yml
    with:
      # If the advisory database cannot be reached, the exit status is 77, and the job fails.
      command: .ci/run dependencies
