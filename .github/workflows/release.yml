name: Release
on:
  push:
    tags: ["v*"]
permissions:
  contents: read
jobs:
  build:
    runs-on: ubuntu-latest
    timeout-minutes: 150
    container:
      image: rust:1.100-bookworm
      # buildah mounts file systems.
      options: --privileged --init
    steps:
      - uses: actions/checkout@v4
      - uses: ./.github/actions/setup
      - name: Check that the tag names the package's version
        run: test "$GITHUB_REF_NAME" = "v$(cargo pkgid synod | sed 's/.*[#@]//')"
      - run: apt-get install -qy --no-install-recommends buildah
      - run: scripts/release
      - run: scripts/install archive
      - uses: actions/upload-artifact@v4
        with:
          name: release
          path: target/artifacts
  draft:
    needs: build
    runs-on: ubuntu-latest
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v4
        with:
          name: release
      - run: gh release create "$GITHUB_REF_NAME" --repo "$GITHUB_REPOSITORY" --draft --verify-tag --notes "See CHANGELOG.md." ./*
        env:
          GH_TOKEN: ${{ github.token }}
