#!/usr/bin/env bash
# test.sh FLAGS... runs go test with FLAGS on all packages. `make test` calls it.
#
# The end-to-end tests run after the other packages, because many tests of both kinds have timeouts and suffer from each
# other's load. They begin with serial tests that leave the processors mostly idle, so the packages that only compute
# run beside them, on one processor and at a low priority.
set -euo pipefail
cd "$(dirname "$0")/.."
go=${GO:-go}

# go test starts packages in the order given. These take the longest and mostly wait, so they start first.
slow=(./bpf ./agent/internal/{cluster,daemon,logs/{journal,tail},ops/replay,pipeline,store} ./gossip ./scripts/lab ./ctl/...)
slow+=(./agent/internal/{detect/dnslist,enforce/flood,logs/mtaconf,ops/diagnose})
list=$("$go" list -e ./scripts/bench/... ./scripts/loggen/... ./agent/internal/{parse/...,config/...,detect/score} ./agent/block)
mapfile -t compute <<<"$list"
list=$("$go" list -e ./... | grep -vxF "$list" | grep -v '/scripts/e2e$')
mapfile -t rest <<<"$list"

out=$(mktemp)
trap 'rm -f "$out"' EXIT

# make lint runs vet. Go's cache of results ignores privileges, and the programs that tests build.
set -- -vet=off -count 1 "$@"
status=0
"$go" test -p 5 "$@" "${slow[@]}" "${rest[@]}" || status=$?
GOMAXPROCS=1 nice -n 5 "$go" test "$@" "${compute[@]}" >"$out" &
"$go" test "$@" ./scripts/e2e || status=$?
wait $! || status=$?
cat "$out"
exit "$status"
