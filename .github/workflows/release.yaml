# Publishes the images for x86-64 and 64-bit Arm, the command line and the chart, for a tag such as v0.1.0.
# Nothing is published before the tagged commit has passed the tests of pull requests and those of the night.
name: release
on:
  push:
    tags: ["v*"]
permissions:
  contents: read
jobs:
  version:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v4
      - name: The tag names the version in Cargo.toml
        run: grep --fixed-strings --line-regexp "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
  test:
    uses: ./.github/workflows/test.yaml
  nightly:
    uses: ./.github/workflows/nightly.yaml
  build:
    needs: [version, test, nightly]
    permissions: {contents: read, packages: write}
    strategy:
      matrix:
        include:
          - {runner: ubuntu-24.04, architecture: amd64, target: x86_64-unknown-linux-gnu}
          - {runner: ubuntu-24.04-arm, architecture: arm64, target: aarch64-unknown-linux-gnu}
    runs-on: ${{ matrix.runner }}
    steps:
      - uses: actions/checkout@v4
      - run: sudo apt-get update && sudo apt-get install --yes skopeo
      - run: docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"${{ github.token }}"
      - run: >-
          cargo xtask images --push "ghcr.io/${GITHUB_REPOSITORY_OWNER,,}"
          --tag "${GITHUB_REF_NAME#v}-${{ matrix.architecture }}"
      - run: cp target/${{ matrix.target }}/release/mainstay mainstay-linux-${{ matrix.architecture }}
      - uses: actions/upload-artifact@v4
        with:
          name: mainstay-linux-${{ matrix.architecture }}
          path: mainstay-linux-${{ matrix.architecture }}
  publish:
    needs: build
    permissions: {contents: write, packages: write}
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v4
      - uses: actions/download-artifact@v4
        with: {pattern: mainstay-linux-*, path: programs, merge-multiple: true}
      - run: docker login ghcr.io --username "$GITHUB_ACTOR" --password-stdin <<<"${{ github.token }}"
      - name: Join the architectures, and publish a chart that names these images
        env:
          GH_TOKEN: ${{ github.token }}
        run: |
          registry="ghcr.io/${GITHUB_REPOSITORY_OWNER,,}" version="${GITHUB_REF_NAME#v}"
          for image in mainstay-broker mainstay-operator; do
            docker buildx imagetools create --tag "$registry/$image:$version" "$registry/$image:$version"-{amd64,arm64}
            sed -i "s|repository: $image|repository: $registry/$image|" charts/mainstay/values.yaml
          done
          helm package charts/mainstay --version "$version" --app-version "$version"
          helm push "mainstay-$version.tgz" "oci://$registry/charts"
          gh release create "$GITHUB_REF_NAME" --generate-notes programs/* LICENSE NOTICE
