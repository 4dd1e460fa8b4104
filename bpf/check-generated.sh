#!/bin/sh
# Verifies that the committed BPF objects and their Go bindings match the C source. It rebuilds them from a copy in
# another directory, since the result must not depend on the path, and compares them byte by byte. It does not need git.
#
# Other compilers produce different objects, so the check runs only with the clang version in clang-version.txt. If
# that version is not installed, the script prints SKIP and exits with status 0, or 1 with MXSHIELD_TEST_STRICT=1.
set -eu

bpf=$(cd "$(dirname "$0")" && pwd)
root=$(dirname "$bpf")
wanted=$(cat "$bpf/clang-version.txt")

for tool in clang-19 llvm-strip-19; do
	if ! command -v "$tool" >/dev/null 2>&1; then
		found=$(clang --version 2>/dev/null | sed -n 1p) || true
		echo "SKIP: $tool is not installed; required: $wanted; found: ${found:-no clang}"
		exit "${MXSHIELD_TEST_STRICT:-0}"
	fi
done
found=$(clang-19 --version | sed -n 1p)
if [ "$found" != "$wanted" ]; then
	echo "SKIP: the BPF objects were built with a different clang version; required: $wanted; found: $found"
	exit "${MXSHIELD_TEST_STRICT:-0}"
fi

tmp=$(mktemp -d)
trap 'rm -rf "$tmp"' EXIT
trap 'exit 1' INT TERM HUP
mkdir -p "$tmp/bpf/internal/bench"
cp "$root/go.mod" "$root/go.sum" "$tmp/"
cp -R "$bpf/c" "$bpf/gen.go" "$tmp/bpf/"
(cd "$tmp/bpf" && GOFLAGS="${GOFLAGS:-} -buildvcs=false -mod=mod" "${GO:-go}" generate . >/dev/null)

status=0
for file in clang-version.txt shield_bpfel.go shield_bpfel.o answer_bpfel.go answer_bpfel.o \
	process_bpfel.go process_bpfel.o \
	internal/bench/bench_bpfel.go internal/bench/bench_bpfel.o \
	internal/bench/broken_bpfel.go internal/bench/broken_bpfel.o \
	internal/bench/flood_bpfel.go internal/bench/flood_bpfel.o; do
	if ! cmp "$bpf/$file" "$tmp/bpf/$file"; then
		status=1
	fi
done
if [ $status -ne 0 ]; then
	echo "error: the committed BPF objects or Go bindings do not match the C source" >&2
	echo "hint: run go generate ./bpf and commit the result" >&2
	exit $status
fi
echo "the committed BPF objects match the C source ($found)"
