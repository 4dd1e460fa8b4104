#!/usr/bin/env bash
# Runs each fuzz target for the given time (default 5m). The go command saves a failing input in testdata/fuzz of the
# package; commit it with the fix.
set -euo pipefail
cd "$(dirname "$0")/.."
go=${GO:-go}
time=${1:-5m}

# fuzz_targets DIR prints the names of the fuzz targets of the package in DIR.
fuzz_targets() {
	{ grep -hoE '^func Fuzz[A-Za-z0-9_]+' "$1"/*_test.go 2>/dev/null || true; } | sed 's/^func //' | sort -u
}

for dir in $("$go" list -f '{{.Dir}}' ./...); do
	fuzz_targets "$dir" | while read -r target; do
		echo "== ${dir#"$PWD"/} $target"
		# Minimization is limited by executions, not by time. The background goroutines of a running node add coverage
		# noise, so it would otherwise take the default of one minute for every new input.
		"$go" test -run '^$' -fuzz "^$target\$" -fuzztime "$time" -fuzzminimizetime 1000x "$dir"
	done
done
