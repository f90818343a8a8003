name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  ci:
    uses: ./.github/workflows/ci.yml
  full:
    uses: ./.github/workflows/full.yml
  build:
    needs: [ci, full]
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v5
      - uses: mamba-org/setup-micromamba@v2
      - name: Install the tools for arm64
        run: |
          rustup update stable
          rustup target add aarch64-unknown-linux-gnu
          sudo apt-get update
          sudo apt-get install --yes binutils-aarch64-linux-gnu libc6-arm64-cross qemu-user
          # The release's trial of name modules needs user namespaces.
          sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0
      - run: cargo xtask release --only archive,deb,image,chart --tag "$GITHUB_REF_NAME"
      - uses: actions/upload-artifact@v4
        with:
          name: dist
          path: target/dist/flotilla[-_][0-9]*
          if-no-files-found: error
  start:
    needs: build
    strategy:
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 10
    steps:
      - uses: actions/download-artifact@v5
        with:
          name: dist
      - name: Start the binary, store a message and read it back
        run: |
          tar -xf flotilla-*-"$(uname -m)"-*.tar.gz --strip-components 1
          ./flotilla start &
          timeout 60 sh -c 'until ./flotilla ctl publish trial trial-payload --retain --qos 1; do sleep 1; done'
          ./flotilla ctl retained show trial | grep trial-payload
          kill $!
          wait $!
  publish:
    needs: start
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    permissions:
      contents: write
      packages: write
      id-token: write
      attestations: write
    env:
      GH_TOKEN: ${{ github.token }}
      REGISTRY: ghcr.io
    steps:
      - uses: actions/checkout@v5
      - uses: actions/download-artifact@v5
        with:
          name: dist
          path: dist
      - uses: azure/setup-helm@v4
      - name: Log in to the registry
        run: |
          docker login "$REGISTRY" --username "$GITHUB_ACTOR" --password-stdin <<< "$GH_TOKEN"
          helm registry login "$REGISTRY" --username "$GITHUB_ACTOR" --password-stdin <<< "$GH_TOKEN"
          echo "IMAGE=$REGISTRY/${GITHUB_REPOSITORY,,}" >> "$GITHUB_ENV"
          echo "VERSION=${GITHUB_REF_NAME#v}" >> "$GITHUB_ENV"
      - name: Push one image for both architectures
        id: image
        run: |
          for machine in x86_64 aarch64; do
            skopeo copy "oci-archive:dist/flotilla-$VERSION-$machine-unknown-linux-gnu.image.tar" \
              "docker://$IMAGE:$VERSION-$machine"
          done
          docker buildx imagetools create --tag "$IMAGE:$VERSION" "$IMAGE:$VERSION"-{x86_64,aarch64}
          skopeo inspect --raw "docker://$IMAGE:$VERSION" > manifest.json
          echo "digest=$(skopeo manifest-digest manifest.json)" >> "$GITHUB_OUTPUT"
      - name: Push the chart, with that image as its default
        id: chart
        run: |
          sed -i "s|^  repository: flotilla$|  repository: $IMAGE|" helm/flotilla/values.yaml
          grep -F "repository: $IMAGE" helm/flotilla/values.yaml
          helm package helm/flotilla --destination dist
          helm push "dist/flotilla-$VERSION.tgz" "oci://$IMAGE/charts"
          skopeo inspect --raw "docker://$IMAGE/charts/flotilla:$VERSION" > manifest.json
          echo "digest=$(skopeo manifest-digest manifest.json)" >> "$GITHUB_OUTPUT"
      - uses: actions/attest-build-provenance@v3
        with:
          subject-name: ${{ env.IMAGE }}
          subject-digest: ${{ steps.image.outputs.digest }}
          push-to-registry: true
      - uses: actions/attest-build-provenance@v3
        with:
          subject-name: ${{ env.IMAGE }}/charts/flotilla
          subject-digest: ${{ steps.chart.outputs.digest }}
          push-to-registry: true
      - uses: actions/attest-build-provenance@v3
        with:
          subject-path: dist/*
      - name: Publish the files
        working-directory: dist
        run: |
          sha256sum flotilla* > SHA256SUMS
          gh release create "$GITHUB_REF_NAME" --verify-tag --notes-file ../CHANGELOG.md SHA256SUMS flotilla*
