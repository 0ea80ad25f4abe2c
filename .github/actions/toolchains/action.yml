name: Toolchains
description: Adds the toolchains of the clients and scripts to the Rust container
runs:
  using: composite
  steps:
    - uses: actions/setup-go@v5
      with:
        go-version: "1.27"
        cache-dependency-path: clients/go/go.sum
    - uses: actions/setup-node@v4
      with:
        node-version: 26
    - uses: actions/setup-java@v4
      with:
        distribution: temurin
        java-version: 25
    - uses: stCarolas/setup-maven@v5
      with:
        maven-version: 3.10.3
    - uses: mamba-org/setup-micromamba@v2
      with:
        init-shell: none
    # The builds of actions/setup-python need a newer glibc than the container has.
    - shell: bash
      run: |
        micromamba create --quiet --yes --prefix /opt/python --channel conda-forge python=3.15 pip
        echo /opt/python/bin >>"$GITHUB_PATH"
        git config --global --add safe.directory "$GITHUB_WORKSPACE"
