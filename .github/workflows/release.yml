# This workflow has never run on GitHub.
name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  packages:
    uses: ./.github/workflows/debian.yml
    with:
      name: packages
      # The second command fails unless the tag names the version of the sources.
      command: cargo xtask package && test -f "target/packages/scifs-api-${GITHUB_REF_NAME#v}.jar"
      products: target/packages

  release:
    needs: packages
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    env:
      GH_TOKEN: ${{ github.token }}
      GH_REPO: ${{ github.repository }}
    steps:
      - uses: actions/download-artifact@v4
        with:
          name: packages
      - run: sha256sum --check SHA256SUMS
      - name: Attach the packages
        run: |
          gh release view "$GITHUB_REF_NAME" || gh release create "$GITHUB_REF_NAME" --verify-tag --notes "See CHANGELOG.md."
          gh release upload --clobber "$GITHUB_REF_NAME" ./*
