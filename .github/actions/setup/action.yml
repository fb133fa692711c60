name: Set up
description: Installs what the scripts in .ci expect of a Debian 12 machine. They install the rest themselves.
runs:
  using: composite
  steps:
    - uses: actions/setup-node@v4
      with:
        node-version: 26
    - shell: bash
      run: |
        apt-get update -q
        apt-get install -qy --no-install-recommends python3-pip python3-venv
        git config --global --add safe.directory "$PWD"
        echo PIP_BREAK_SYSTEM_PACKAGES=1 >>"$GITHUB_ENV"
    - uses: actions/cache@v4
      with:
        path: ~/.cache/synod-ci
        key: synod-ci-${{ hashFiles('Cargo.lock', 'Cargo.toml') }}
        restore-keys: synod-ci-
