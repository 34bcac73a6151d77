# Runs a test command as root on Debian 12 with the minimum Rust version. The other workflows call this one.
name: Tests

on:
  workflow_call:
    inputs:
      command:
        type: string
        required: true
      logs:
        description: The name of the artifact with the logs of a failed run
        type: string
        required: true

permissions:
  contents: read

jobs:
  run:
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    container:
      image: rust:1.100-bookworm
      # The tests create namespaces, cgroups and overlay mounts. Those cannot lie on the container's own overlay.
      options: --privileged --init --cgroupns=host
      volumes:
        - /var/lib/keelson
        - /tmp
        - /lib/modules:/lib/modules:ro
    env:
      CARGO_INCREMENTAL: "0"
    steps:
      - uses: actions/checkout@v5
        with:
          # The upgrade tests build earlier releases.
          fetch-depth: 0
          persist-credentials: false
      # tests/run.sh would go on without them.
      - name: Fetch upstream's fixtures
        run: tests/harness/reference/fetch.sh fixtures
      - name: Test
        env:
          COMMAND: ${{ inputs.command }}
        run: bash -euo pipefail -c "$COMMAND"
      - if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: ${{ inputs.logs }}
          path: |
            target/stages/*.log
            target/stages/times.tsv
