# A tag publishes a release (docs/internals/releasing.md). Started by hand, this only builds it.
name: Release

on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: read

concurrency: release

jobs:
  notes:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    environment: registry
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - run: .github/release-notes ${TAG:+"$TAG"} >notes.md
        env:
          TAG: ${{ github.event_name == 'push' && github.ref_name || '' }}
      - name: Try the registry before the long builds
        run: .github/registry login
        env:
          REGISTRY: ${{ vars.REGISTRY }}
          REGISTRY_USER: ${{ vars.REGISTRY_USER }}
          REGISTRY_TOKEN: ${{ secrets.REGISTRY_TOKEN }}
      - uses: actions/upload-artifact@v7
        with:
          name: release-notes
          path: notes.md
          overwrite: true

  tier:
    needs: notes
    strategy:
      matrix:
        target: [lint, test]
    uses: ./.github/workflows/make.yml
    with:
      target: ${{ matrix.target }}

  book:
    needs: notes
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - run: .github/in-debian make docs
      - uses: actions/upload-pages-artifact@v5
        with:
          path: build/book
          retention-days: 14

  package:
    needs: notes
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - run: .github/prepare-runner
      # The suite builds the package with the complete AWS SDK, and tries it away from the clone.
      - run: .github/in-debian make test-all SUITES=package
      - uses: actions/upload-artifact@v7
        with:
          name: release-package
          path: |
            build/package/vp-*.tar.gz
            build/package/SHA256SUMS
          overwrite: true

  image:
    needs: [tier, book, package]
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    environment: registry
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - run: .github/prepare-runner
      - run: docker build --tag vp .
      - run: docker run --rm vp vpctl --version
      - if: github.event_name == 'push'
        run: .github/registry push "${GITHUB_REF_NAME#v}"
        env:
          REGISTRY: ${{ vars.REGISTRY }}
          REGISTRY_USER: ${{ vars.REGISTRY_USER }}
          REGISTRY_TOKEN: ${{ secrets.REGISTRY_TOKEN }}

  # Only the last two jobs may write to GitHub, and they run none of vp's code or dependencies.
  publish-binaries:
    if: github.event_name == 'push'
    needs: image
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v8
        with:
          pattern: release-*
          merge-multiple: true
      - run: |
          echo -e "\nThe container image is \`$REGISTRY/vp:${GITHUB_REF_NAME#v}\`." >>notes.md
          gh release create "$GITHUB_REF_NAME" --verify-tag --notes-file notes.md \
            vp-*.tar.gz SHA256SUMS
        env:
          GH_REPO: ${{ github.repository }}
          GH_TOKEN: ${{ github.token }}
          REGISTRY: ${{ vars.REGISTRY }}

  publish-book:
    needs: publish-binaries
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    permissions:
      id-token: write
      pages: write
    environment:
      name: github-pages
      url: ${{ steps.deploy.outputs.page_url }}
    steps:
      - id: deploy
        uses: actions/deploy-pages@v5
