# Tests each push and pull request. A tag vX.Y.Z becomes a release with packages, once the tests have passed.
name: ci
on:
  push:
  pull_request:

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
      # As root, these tests would run as the user nobody, who may not enter the runner's home directory.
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
          fetch-depth: 0 # some tests build older releases
      - uses: actions/setup-go@v6
        with:
          go-version-file: go.mod
          cache: false # root has its own Go caches
      - run: sudo --preserve-env=TESTFLAGS env "PATH=$PATH" .ci/run tools e2e

  kernels:
    name: kernel matrix
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v6
      - uses: actions/setup-go@v6
        with:
          go-version-file: go.mod
          cache: false
      - run: sudo apt-get -q update && sudo apt-get -q -y --no-install-recommends install qemu-system-x86 qemu-system-arm
      - run: sudo env "PATH=$PATH" make kernels
      - if: failure()
        uses: actions/upload-artifact@v6
        with:
          name: kernel-logs
          path: bin/kernels

  release:
    if: startsWith(github.ref, 'refs/tags/v')
    needs: [unit, e2e, kernels]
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
