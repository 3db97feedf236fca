# Runs ./test and ./test --full for every change, and builds the files of a release for a version tag or on request.
# This workflow has been checked with actionlint, but has not run on GitHub. See docs/contributing/releases.md.
name: CI

on:
  push:
    branches: [main]
    tags: ['v*']
  pull_request:
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

defaults:
  run:
    shell: bash

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    strategy:
      matrix:
        option: ['', --full]
    # The scripts install Debian's packages, and a release must link to the libraries of Debian 12. The tests create
    # namespaces and cgroups. They also mount overlays, which cannot be on the container's own overlay.
    container:
      image: debian:12
      options: --privileged --init --cgroupns=host
      volumes: [/tmp, /var/tmp, /var/lib/trierarch]
    steps:
      - name: Install Git, so that the checkout is a repository
        run: apt-get update && apt-get install -y --no-install-recommends ca-certificates git
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: ./.github/actions/prepare
      - name: Allow the user namespaces of the rootless tests, which the runner's AppArmor restricts
        run: |
          setting=/proc/sys/kernel/apparmor_restrict_unprivileged_userns
          [ ! -e $setting ] || echo 0 >$setting
      - run: ./test ${{ matrix.option }}
      - if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: test-logs${{ matrix.option }}
          path: target/test-logs

  release:
    if: github.ref_type == 'tag' || github.event_name == 'workflow_dispatch'
    needs: test
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    container:
      image: debian:12
      options: --privileged --init --cgroupns=host
      volumes: [/tmp, /var/tmp, /var/lib/trierarch]
    steps:
      - name: Install Git, so that the checkout is a repository
        run: apt-get update && apt-get install -y --no-install-recommends ca-certificates git
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: ./.github/actions/prepare
      - run: integration/release/build --output target/files
      - uses: actions/upload-artifact@v4
        with:
          name: release
          path: target/files
          if-no-files-found: error
          compression-level: 0
