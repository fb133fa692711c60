name: Release
on:
  push:
    tags: ["v*"]
permissions:
  contents: read
jobs:
  archive:
    runs-on: ubuntu-latest
    timeout-minutes: 90
    container: rust:1.95-bookworm
    steps:
      - uses: actions/checkout@v4
      - uses: ./.github/actions/setup
      - name: Check that the tag names the package's version
        run: test "$GITHUB_REF_NAME" = "v$(cargo pkgid synod | sed 's/.*[#@]//')"
      - run: scripts/package && scripts/install archive
      - uses: actions/upload-artifact@v4
        with:
          name: archive
          path: target/archive/*.tar.gz*
  draft:
    needs: archive
    runs-on: ubuntu-latest
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v4
        with:
          name: archive
      - run: gh release create "$GITHUB_REF_NAME" --repo "$GITHUB_REPOSITORY" --draft --verify-tag --notes "See CHANGELOG.md." ./*.tar.gz*
        env:
          GH_TOKEN: ${{ github.token }}
