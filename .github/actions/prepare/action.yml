name: Prepare
description: Installs the tools that the scripts do not install themselves, in a container of Debian 12
runs:
  using: composite
  steps:
    - name: Install the Rust release that enforces the lints
      shell: bash
      run: |
        git config --global --add safe.directory "$GITHUB_WORKSPACE"
        . integration/prepare.sh
        prepare_compilers bzip2:bzip2 curl:curl xz:xz-utils
        rustup toolchain install --no-self-update "$(required_rust)"
        rustup default "$(required_rust)"
        echo "$HOME/.cargo/bin" >>"$GITHUB_PATH"
    - uses: actions/setup-go@v6
      with:
        go-version: stable
        cache: false
    - uses: actions/setup-node@v4
      with:
        node-version: 22
    - uses: mamba-org/setup-micromamba@v2
      with:
        micromamba-binary-path: /usr/local/bin/micromamba
        init-shell: none
