#!/bin/sh
# Fails with a hint if $GO is missing or too old to build this module.
set -eu
cd "$(dirname "$0")/.."

fail() {
	printf 'error: %s\nhint: %s\n' "$1" "$2" >&2
	exit 1
}
install='install Go from https://go.dev/dl/, or run make GO=/path/to/go'

[ -n "${GO:-}" ] || fail 'go not found in PATH' "$install"
have=$(GOTOOLCHAIN=local "$GO" env GOVERSION 2>&1) || fail "cannot run $GO: $have" "$install"
want=$(sed -n 's/^go //p' go.mod)
case $have in
go1.[0-9] | go1.[0-9].* | go1.1[0-9]* | go1.20*) fail "$GO is version ${have#go}, but $want is required" "$install" ;;
esac
# Go 1.21 and later download the version that go.mod requires, unless downloads are disabled, as on Fedora and RHEL.
[ "$("$GO" env GOTOOLCHAIN 2>/dev/null)" != local ] || install="run GOTOOLCHAIN=auto make, or $install"
out=$("$GO" list -m 2>&1) || fail "$GO is version ${have#go}, but $want is required: $out" "$install"
