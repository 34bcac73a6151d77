# The long tier, in shards that fit a job's time limit. Each picks a fresh seed and prints it.
name: Long tests

on:
  schedule:
    - cron: "17 2 * * 6"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  long:
    strategy:
      fail-fast: false
      matrix:
        shard: [0, 1, 2, 3, 4, 5, 6, 7]
    uses: ./.github/workflows/tests.yml
    with:
      # The image has no micromamba, so the suites that need it are left out.
      command: >-
        tests/run.sh $(tests/run.sh --list | awk '$2 == "long" && !/micromamba/ && n++ % 8 == ${{ matrix.shard }} { print $1 }')
      logs: long-${{ matrix.shard }}

  advisories:
    uses: ./.github/workflows/tests.yml
    with:
      command: tests/harness/install.sh --for - && tests/tidy/dependencies.sh advisories
      logs: advisories
