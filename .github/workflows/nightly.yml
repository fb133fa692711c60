name: Nightly
on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
permissions:
  contents: read
jobs:
  full:
    runs-on: ubuntu-latest
    timeout-minutes: 350
    container:
      image: rust:1.95-bookworm
      options: --privileged --init
    steps:
      - uses: actions/checkout@v4
        with:
          # The upgrade stage builds each release from its commit.
          fetch-depth: 0
      - uses: ./.github/actions/setup
      - uses: mamba-org/setup-micromamba@v2
      - run: .ci/full
  advisories:
    runs-on: ubuntu-latest
    timeout-minutes: 15
    container: rust:1.95-bookworm
    steps:
      - uses: actions/checkout@v4
      - uses: ./.github/actions/setup
      - run: .ci/full advisories
        env:
          SYNOD_NEEDS_ADVISORIES: 1
