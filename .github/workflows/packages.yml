# Builds the wheels, the Debian packages and the images of a tag, for x86-64 and arm64.
# This workflow has never run. Only actionlint has checked it: see tools/check-workflows.
# It publishes nothing: wheels and packages stay with the run for a week, and images are discarded.
name: packages

on:
  push:
    tags: ["**"]

permissions:
  contents: read

defaults:
  run:
    shell: bash

jobs:
  packages:
    strategy:
      fail-fast: false
      matrix:
        machine: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.machine }}
    timeout-minutes: 180
    # A wheel must run with glibc 2.35, which a build on Ubuntu 24.04 does not ensure. The node's
    # image installs the package on Debian 12.
    container: debian:12
    steps:
      - name: Install what the actions need
        run: |
          apt-get update
          apt-get install --yes --no-install-recommends ca-certificates git
          git config --global --add safe.directory "$GITHUB_WORKSPACE"

      - uses: actions/checkout@v4
        with:
          persist-credentials: false

      # Without a CUDA toolkit, these have no GPU kernels. The wheel's build gets nvcc from PyPI.
      - name: Build the Debian packages
        run: |
          tools/build release terrace terrace-evaluation terraced terrace-controller terrace-index \
            terrace_sdk terrace_shared
          cpack --config build/release/CPackConfig.cmake

      - name: Build the wheel
        run: tools/wheel

      - uses: actions/upload-artifact@v4
        with:
          name: packages-${{ matrix.machine }}
          path: build/release/packages/*.deb
          if-no-files-found: error
          retention-days: 7

      - uses: actions/upload-artifact@v4
        with:
          name: wheel-${{ matrix.machine }}
          path: build/wheel/*.whl
          if-no-files-found: error
          retention-days: 7

  images:
    needs: packages
    strategy:
      fail-fast: false
      matrix:
        machine: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.machine }}
    timeout-minutes: 60
    steps:
      - name: Make room for vLLM's image
        run: sudo rm -rf /usr/local/lib/android /usr/share/dotnet

      - uses: actions/checkout@v4
        with:
          persist-credentials: false

      - uses: actions/download-artifact@v4
        with:
          name: packages-${{ matrix.machine }}
          path: build/release/packages

      - uses: actions/download-artifact@v4
        with:
          name: wheel-${{ matrix.machine }}
          path: build/wheel

      - name: Build the node's image
        run: |
          docker build --file deploy/container/Containerfile --tag terrace build/release/packages
          docker run --rm --entrypoint terraced terrace --help

      - name: Build the image of vLLM with the connector
        run: |
          docker build --file deploy/container/Containerfile.vllm --tag vllm-with-terrace build/wheel
          docker run --rm --entrypoint python3 vllm-with-terrace -c 'import terrace'
