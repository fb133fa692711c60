name: Gate
on:
  push:
    branches: [main]
  pull_request:
permissions:
  contents: read
concurrency:
  group: gate-${{ github.ref }}
  cancel-in-progress: true
jobs:
  gate:
    runs-on: ubuntu-latest
    timeout-minutes: 90
    container:
      image: rust:1.100-bookworm
      # The tests create namespaces and FUSE mounts, and leave orphans for init to reap.
      options: --privileged --init
    steps:
      - uses: actions/checkout@v4
        with:
          # .ci/run reads the last day's commits.
          fetch-depth: 0
      - uses: ./.github/actions/setup
      - run: .ci/run
