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
      - uses: actions/setup-node@v6
        with:
          node-version: 26
      - uses: actions/setup-python@v6
        with:
          python-version: "3.15"
      - uses: actions/setup-go@v6
        with:
          go-version: "1.27"
      - uses: actions/setup-java@v5
        with:
          distribution: temurin
          java-version: 25
      - run: rustup update stable
      # The tests install packages, and make namespaces and mounts.
      - run: sudo --preserve-env env "PATH=$PATH" cargo xtask full ${{ matrix.part }}
