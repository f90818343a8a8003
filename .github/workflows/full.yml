name: Full suite

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
  workflow_call:

permissions:
  contents: read

jobs:
  full:
    strategy:
      fail-fast: false
      matrix:
        part: [long, variants, seeds, five-nodes, upgrade, kubernetes, kafka, servers, libraries, packages, browser, hostile, year, field, fleet, fuzz]
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v5
        with:
          # The parts `upgrade` and `kubernetes` build the last release.
          fetch-depth: 0
      - uses: mamba-org/setup-micromamba@v2
      - run: rustup update stable
      # The tests install packages, and make namespaces and mounts.
      - run: sudo --preserve-env env "PATH=$PATH" cargo xtask full ${{ matrix.part }}
