# Runs a test command as root in Debian, whose packages and kernels the tests install.
name: Debian

on:
  workflow_call:
    inputs:
      name:
        type: string
        required: true
      command:
        type: string
        required: true
      products:
        description: A directory to keep as an artifact with the given name
        type: string
        default: ""

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    container:
      image: rust:1.100-bookworm
      # The tests mount file systems, create namespaces and cgroups, and orphan daemons that init must reap.
      options: --privileged --init --cgroupns=host --shm-size=4g
    steps:
      - uses: actions/checkout@v4
      - uses: mamba-org/setup-micromamba@v2
      - name: Install the compilers that are newer than Debian's
        run: |
          micromamba create --yes --prefix /opt/tools --override-channels --channel conda-forge \
            gcc=16 gxx=16 maven=3.10 openjdk=25 python=3.14
          for compiler in cc gcc c++ g++; do
            printf '#!/bin/sh\nexec /opt/tools/bin/%s --sysroot=/ "$@"\n' $compiler > /usr/local/bin/$compiler
            chmod +x /usr/local/bin/$compiler
          done
          ln -s /opt/tools/bin/java /opt/tools/bin/javac /opt/tools/bin/mvn /opt/tools/bin/python3.14 /usr/local/bin
          ln -sf /opt/tools/lib/libstdc++.so.6 /opt/tools/lib/libgomp.so.1 /usr/local/lib
          ldconfig
          apt-get update
          apt-get install --yes openjdk-17-jdk-headless
      - name: Prepare the container
        run: |
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
          rustup component add clippy rustfmt
          # Ubuntu's kernel otherwise denies ordinary users the namespaces that Debian allows them.
          echo 0 > /proc/sys/kernel/apparmor_restrict_unprivileged_userns
      - run: ${{ inputs.command }}
      - uses: actions/upload-artifact@v4
        if: inputs.products != ''
        with:
          name: ${{ inputs.name }}
          path: ${{ inputs.products }}
          if-no-files-found: error
      - uses: actions/upload-artifact@v4
        if: always()
        with:
          name: logs-${{ inputs.name }}
          path: target/test-logs
