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
      command: scripts/check-dependencies advisories
