name: Nightly
on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
    inputs:
      seed:
        description: The SYNOD_TEST_SEED of a run to repeat. Leave it empty for a new one.
permissions:
  contents: read
jobs:
  full:
    strategy:
      fail-fast: false
      matrix:
        # Named stages run even if the cache records a pass. The searches take a new seed, which the last table shows.
        stages: [checks packaging, searches]
    runs-on: ubuntu-latest
    timeout-minutes: 350
    container:
      image: rust:1.100-bookworm
      options: --privileged --init
    steps:
      - uses: actions/checkout@v4
        with:
          # The upgrade stage builds each release from its commit.
          fetch-depth: 0
      - uses: ./.github/actions/setup
      - uses: mamba-org/setup-micromamba@v2
      - run: .ci/full ${{ matrix.stages }}
        env:
          SYNOD_TEST_SEED: ${{ inputs.seed }}
      - if: always()
        uses: actions/upload-artifact@v4
        with:
          name: logs of ${{ matrix.stages }}
          path: |
            target/full
            target/fuzz/findings
  advisories:
    runs-on: ubuntu-latest
    timeout-minutes: 15
    container: rust:1.100-bookworm
    steps:
      - uses: actions/checkout@v4
      - uses: ./.github/actions/setup
      - run: .ci/full advisories
        env:
          SYNOD_NEEDS_ADVISORIES: 1
