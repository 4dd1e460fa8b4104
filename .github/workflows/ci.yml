# Tests each push and pull request. A tag vX.Y.Z becomes a release with packages, once these and the long tests
# have passed. A manual run includes the long tests.
name: ci
on:
  push:
  pull_request:
  workflow_dispatch:

permissions:
  contents: read

jobs:
  unit:
    name: lint and unit tests
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v6
        with:
          fetch-depth: 0
      - uses: actions/setup-go@v6
        with:
          go-version-file: go.mod
      - run: sudo .ci/run tools
      - run: .ci/run unit

  e2e:
    name: end-to-end tests
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    env:
      TESTFLAGS: -timeout 1800s # the lab first downloads its root file systems
    steps:
      - uses: actions/checkout@v6
        with:
          fetch-depth: 0 # some tests build the latest release
      - uses: actions/setup-go@v6
        with:
          go-version-file: go.mod
          cache: false # root has its own Go caches
      - run: sudo --preserve-env=TESTFLAGS env "PATH=$PATH" .ci/run tools e2e

  container:
    name: unprivileged container
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    container: golang:1.26-bookworm # Debian 12 also has the compiler of bpf/clang-version.txt
    steps:
      - uses: actions/checkout@v6
      - name: test as in a source archive, without downloads of modules
        run: |
          mv .git "$RUNNER_TEMP/git"
          go mod download
          GOPROXY=off make demo check test
          mv "$RUNNER_TEMP/git" .git
      - run: apt-get -q update && apt-get -q -y --no-install-recommends install clang-19 llvm-19
      - run: MXSHIELD_TEST_STRICT=1 make check-generated

  soak-parts:
    name: list the parts of the soak
    if: startsWith(github.ref, 'refs/tags/v') || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-24.04
    outputs:
      parts: ${{ steps.list.outputs.parts }}
    steps:
      - uses: actions/checkout@v6
      - id: list
        run: echo "parts=$(scripts/soak.sh -list | jq -cnR '[inputs]')" >>"$GITHUB_OUTPUT"

  soak:
    name: soak ${{ matrix.part }}
    needs: soak-parts
    runs-on: ubuntu-24.04
    timeout-minutes: 90 # an hour for the part, and time for the build and the lab's downloads
    strategy:
      fail-fast: false
      matrix:
        part: ${{ fromJSON(needs.soak-parts.outputs.parts) }}
    steps:
      - uses: actions/checkout@v6
        with:
          fetch-depth: 0
      - uses: actions/setup-go@v6
        with:
          go-version-file: go.mod
          cache: false
      - run: sudo .ci/run tools
      - run: sudo env "PATH=$PATH" MXSHIELD_TEST_STRICT=1 make soak SOAK=${{ matrix.part }}

  kernels:
    name: kernel ${{ matrix.kernel }}
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    strategy:
      fail-fast: false
      matrix:
        kernel: ["5.10", "6.1", "6.12", "7", arm64]
    steps:
      - uses: actions/checkout@v6
      - uses: actions/setup-go@v6
        with:
          go-version-file: go.mod
          cache: false
      - run: sudo apt-get -q update && sudo apt-get -q -y --no-install-recommends install qemu-system-x86 qemu-system-arm
      - run: sudo env "PATH=$PATH" make kernels KERNELS=${{ matrix.kernel }}
      - if: failure()
        uses: actions/upload-artifact@v6
        with:
          name: kernel-logs-${{ matrix.kernel }}
          path: bin/kernels

  release:
    if: startsWith(github.ref, 'refs/tags/v')
    needs: [unit, e2e, container, soak, kernels]
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    env:
      GH_TOKEN: ${{ github.token }}
      TAG: ${{ github.ref_name }}
      # This repository secret is a private SSH key without a passphrase. Without it, the checksums are not signed.
      RELEASE_KEY: ${{ secrets.RELEASE_KEY }}
    steps:
      - uses: actions/checkout@v6
        with:
          fetch-depth: 0
      - uses: actions/setup-go@v6
        with:
          go-version-file: go.mod
      - name: make release
        run: |
          if [ -n "$RELEASE_KEY" ]; then
            (umask 077 && printf '%s\n' "$RELEASE_KEY" >"$RUNNER_TEMP/key")
            export SIGN_KEY="$RUNNER_TEMP/key"
          fi
          make release
      - name: publish
        run: |
          mapfile -t files < <(find bin/packages -type f)
          gh release create "$TAG" "${files[@]}" --verify-tag --title "mxshield ${TAG#v}" \
            --notes "Changelog: https://github.com/$GITHUB_REPOSITORY/blob/$TAG/CHANGELOG.md"
