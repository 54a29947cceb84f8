name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  build:
    uses: ./.github/workflows/debian.yml
    with:
      command: .ci/install-packages release && rustup target add aarch64-unknown-linux-gnu && .ci/release-assets "$GITHUB_REF_NAME"
      artifact: assets
      artifact-path: target/assets

  # Only this job may write to the repository. It runs no code of the project or its dependencies.
  draft:
    needs: build
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v8
        with:
          name: assets
      - run: sha256sum --check SHA256SUMS
      - run: >-
          gh release create "$GITHUB_REF_NAME" --repo "$GITHUB_REPOSITORY" --draft --verify-tag
          --title "Redstart ${GITHUB_REF_NAME#v}" --notes "CHANGELOG.md lists the changes." ./*
        env:
          GH_TOKEN: ${{ github.token }}
