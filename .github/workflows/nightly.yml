name: Nightly
on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
permissions:
  contents: read
jobs:
  check:
    strategy:
      fail-fast: false
      matrix:
        script: [search 240, release]
    runs-on: ubuntu-latest
    timeout-minutes: 350
    container:
      image: rust:1.100-bookworm
      options: --privileged --init
    steps:
      - uses: actions/checkout@v4
        with:
          # .ci/release builds the previous release from its commit.
          fetch-depth: 0
      - uses: ./.github/actions/setup
      - uses: mamba-org/setup-micromamba@v2
      - run: .ci/${{ matrix.script }}
        env:
          SYNOD_NEEDS_ADVISORIES: 1
      - if: always()
        uses: actions/upload-artifact@v4
        with:
          name: logs of ${{ matrix.script }}
          path: |
            target/ci/search
            target/ci/release
            target/fuzz/findings
