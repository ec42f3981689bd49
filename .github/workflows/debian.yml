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

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    container:
      image: rust:1.95-bookworm
      # The tests mount file systems, create namespaces and cgroups, and orphan daemons that init must reap.
      options: --privileged --init --cgroupns=host --shm-size=4g
    steps:
      - uses: actions/checkout@v4
      - uses: mamba-org/setup-micromamba@v2
      - name: Prepare the container
        run: |
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
          rustup component add clippy rustfmt
          # Ubuntu's kernel otherwise denies ordinary users the namespaces that Debian allows them.
          echo 0 > /proc/sys/kernel/apparmor_restrict_unprivileged_userns
      - run: ${{ inputs.command }}
      - uses: actions/upload-artifact@v4
        if: always()
        with:
          name: logs-${{ inputs.name }}
          path: target/test-logs
