#!/usr/bin/env bash
# Checks formatting, imports, lock order and systemd units, and runs vet, staticcheck and shellcheck. It stops after the
# first step that fails. `lint.sh quick` skips staticcheck and the lock order, which take most of the time, and needs no
# tool modules.
set -euo pipefail
cd "$(dirname "$0")/.."
go=${GO:-go}

# With Go's default, the analyzers spend much of their time collecting garbage.
export GOGC=${GOGC:-400} GOMEMLIMIT=${GOMEMLIMIT:-3GiB}

step() { printf '== %s\n' "$*"; }

# sources PATTERN lists the source files with such a name. It also works in a source archive, without git.
sources() { find agent bpf ctl gossip scripts -type f -name "$1" -print0; }

step gofmt
bad=$(sources '*.go' | xargs -0 "$("$go" env GOROOT)/bin/gofmt" -l)
[ -z "$bad" ] || { printf 'not formatted:\n%s\n' "$bad"; exit 1; }

step go vet
"$go" vet ./... ./bpf/testdata/nictest

if [ "${1:-}" != quick ]; then
	"$go" -C scripts/tools vet ./...

	step staticcheck
	"$go" tool -modfile=scripts/tools/go.mod staticcheck ./... ./bpf/testdata/nictest
	"$go" -C scripts/tools tool staticcheck ./...

	step lock order
	"$go" -C scripts/tools test -vet=off ./lockorder
	# Store.Repair opens a second Store.
	"$go" -C scripts/tools run ./lockorder -C "$PWD" -nested store.Store.dbMu ./agent/mxshield-agent
fi

step imports
scripts/check-imports.sh

step shellcheck
if command -v shellcheck >/dev/null; then
	sources '*.sh' | xargs -0 shellcheck .ci/run
else
	echo 'SKIP: shellcheck is not installed (apt-get install shellcheck)'
fi

step systemd units
if command -v systemd-analyze >/dev/null; then
	tmp=$(mktemp -d)
	trap 'rm -rf "$tmp"' EXIT
	# mxshield-hook@ is left out, because it has no sandbox.
	for unit in mxshield-agent.service mxshield-web.service mxshield-sender.service mxshield-watch@.service; do
		sed 's|@PREFIX@/s*bin/mxshield[a-z-]*|/bin/true|' "scripts/package/systemd/$unit" >"$tmp/$unit"
		out=$(systemd-analyze verify --man=no "$tmp/$unit" 2>&1 | grep -F "$unit" || true)
		[ -z "$out" ] || { echo "$out"; exit 1; }
		if systemd-analyze --help | grep -q -e --threshold; then # since systemd 250
			out=$(systemd-analyze security --no-pager --offline=yes --threshold=30 "$tmp/$unit") ||
				{ echo "$out" | grep ✗; echo "the systemd-analyze exposure level of $unit exceeds 3.0"; exit 1; }
		fi
	done
else
	echo 'SKIP: systemd-analyze is not installed'
fi
