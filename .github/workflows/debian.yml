# The other workflows call this one to run a command as root on Debian 12, which the scripts are written for.
name: Run on Debian

on:
  workflow_call:
    inputs:
      command:
        type: string
        required: true
      runner:
        type: string
        default: ubuntu-24.04
      artifact:
        description: The name under which to keep the release assets or the logs of scripts/check-release
        type: string
        default: ""
      artifact-path:
        type: string
        default: ""

permissions:
  contents: read

jobs:
  run:
    runs-on: ${{ inputs.runner }}
    container:
      # The version is fixed, because a new Clippy adds warnings.
      image: rust:1.100-bookworm
      # The tests create namespaces and mounts, and wait for daemons to exit, which needs an init that reaps them. They
      # also use an IPv6 loopback address and many connections. The volume keeps their files off overlayfs.
      options: >-
        --privileged --init --sysctl net.ipv6.conf.all.disable_ipv6=0 --ulimit nofile=65536 --volume /tmp
    defaults:
      run:
        shell: bash
    steps:
      - uses: actions/checkout@v7
        with:
          # scripts/check-upgrade builds the previous release from the history.
          fetch-depth: 0
          persist-credentials: false
      - name: Let root use the checkout, which belongs to the runner's user
        run: git config --system --add safe.directory "$PWD"
      - run: rustup component add clippy rustfmt
      - uses: actions/setup-node@v7
        with:
          node-version: 26
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      - run: ${{ inputs.command }}
      - if: ${{ !cancelled() && inputs.artifact != '' }}
        uses: actions/upload-artifact@v7
        with:
          name: ${{ inputs.artifact }}
          path: ${{ inputs.artifact-path }}
          if-no-files-found: error
          overwrite: true
