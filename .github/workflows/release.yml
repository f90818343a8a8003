name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: write

jobs:
  ci:
    uses: ./.github/workflows/ci.yml
  full:
    uses: ./.github/workflows/full.yml
  release:
    needs: [ci, full]
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v5
      - uses: mamba-org/setup-micromamba@v2
      - name: Install llvm-profdata, and the compilers for arm64
        run: |
          rustup update stable
          rustup component add llvm-tools
          rustup target add aarch64-unknown-linux-gnu
          sudo apt-get update
          sudo apt-get install --yes g++-aarch64-linux-gnu libc6-dev-arm64-cross
      - run: cargo xtask release --only archive,deb,image,chart --tag "$GITHUB_REF_NAME"
      - name: Publish the files
        working-directory: target/dist
        env:
          GH_TOKEN: ${{ github.token }}
        run: gh release create "$GITHUB_REF_NAME" --verify-tag --notes-file ../../CHANGELOG.md SHA256SUMS flotilla[-_][0-9]*
