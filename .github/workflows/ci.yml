# Tests each push and pull request. A tag vX.Y.Z becomes a release with packages, once the tests have passed.
name: ci
on:
  push:
  pull_request:

permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    steps:
      - uses: actions/checkout@v6
        with:
          fetch-depth: 0 # some tests build older releases
      - uses: actions/setup-go@v6
        with:
          go-version-file: go.mod
      # .ci/run needs root to install packages and for the kernel tests.
      - run: sudo -E env "PATH=$PATH" .ci/run

  release:
    if: startsWith(github.ref, 'refs/tags/v')
    needs: test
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
          files=$(find bin/packages -type f)
          # no file name contains a space
          gh release create "$TAG" $files --verify-tag --title "mxshield ${TAG#v}" \
            --notes "Changelog: https://github.com/$GITHUB_REPOSITORY/blob/$TAG/CHANGELOG.md"
