#!/bin/sh
# as-user.sh PROGRAM ARGUMENTS... runs a test binary as the user nobody if the caller is root. With `go test -exec
# scripts/as-user.sh`, tests that need kernel privileges are therefore skipped. It runs a copy, because only the caller
# can read Go's build directory and some tests re-execute their binary.
set -eu
as_nobody() { setpriv --reuid=65534 --regid=65534 --clear-groups "$@"; }

# The caller may be unable to change its user, or the source or TMPDIR may be in a private directory such as /root.
if ! { as_nobody test -r "$PWD" && as_nobody test -x "${TMPDIR:-/tmp}"; } 2>/dev/null; then
	setpriv --bounding-set=-sys_admin true 2>/dev/null || exec "$@"
	exec setpriv --bounding-set=-sys_admin "$@"
fi

dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
trap 'exit 143' HUP INT TERM
install -d -o 65534 -g 65534 "$dir/tmp"
chmod 755 "$dir"
install -m 755 "$1" "$dir/$(basename "$1")"
program=$dir/$(basename "$1")
shift
as_nobody env TMPDIR="$dir/tmp" HOME="$dir/tmp" "$program" "$@"
