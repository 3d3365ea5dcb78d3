# Runs .ci/run on pushes and pull requests, and `.ci/run release` when it is started by hand.
# This workflow has never run. Only actionlint has checked it: see tools/check-workflows.
# It publishes nothing.
#
# The machine has no nvcc, no GPU and none of the public traces. `.ci/run` names the steps that need
# them, and `.ci/run release` fails until they are there. docs/contributing.md says how to get them.
name: checks

on:
  push:
    branches: ["**"]
  pull_request:
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: checks-${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

defaults:
  run:
    shell: bash

jobs:
  checks:
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    container:
      # The RDMA machine and the cross builds need Debian 12.
      image: debian:12
      # Docker's defaults forbid io_uring, mounts and ptrace, and give 64 MiB of shared memory.
      options: --privileged --init --shm-size 8g --ulimit memlock=-1
      volumes:
        - /usr/local/lib/android:/unused/android
        - /usr/share/dotnet:/unused/dotnet
    steps:
      - name: Make room for the engines
        run: find /unused -mindepth 2 -delete

      # User-Mode Linux, in which the RDMA tests run, keeps its memory there.
      - name: Allow code in shared memory
        run: mount -o remount,exec /dev/shm

      # Without git, the checkout would have no history. The cache is packed with zstd.
      - name: Install what the actions need
        run: |
          apt-get update
          apt-get install --yes --no-install-recommends ca-certificates curl git python3 zstd
          git config --global --add safe.directory "$GITHUB_WORKSPACE"

      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
          persist-credentials: false

      # tools/check-deploy and tools/check-workflows get their programs with it.
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none

      # The runner keeps its records in ~/.cache/terrace/checks. A cache cannot be changed, so each
      # run restores the newest one, and saves its own.
      - name: Restore the caches
        id: caches
        uses: actions/cache/restore@v4
        with:
          path: |
            ~/.cache/ccache
            ~/.cache/terrace
          key: checks-${{ github.run_id }}-${{ github.run_attempt }}
          restore-keys: checks-

      # The limits leave time to save the caches, from which the next run resumes.
      - name: Check the change
        if: github.event_name != 'workflow_dispatch'
        timeout-minutes: 120
        run: .ci/run

      - name: Check a release
        if: github.event_name == 'workflow_dispatch'
        timeout-minutes: 320
        run: .ci/run release

      - name: Save the caches
        if: always() && steps.caches.outcome == 'success'
        uses: actions/cache/save@v4
        with:
          path: |
            ~/.cache/ccache
            ~/.cache/terrace
          key: ${{ steps.caches.outputs.cache-primary-key }}

      - name: Keep the reports
        if: always()
        uses: actions/upload-artifact@v4
        with:
          name: reports-${{ github.run_attempt }}
          path: build/reports
