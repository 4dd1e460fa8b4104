#!/usr/bin/env bash
# test.sh FLAGS... runs go test with FLAGS on all packages. `make test` calls it.
#
# The end-to-end tests run last and with no other package beside them: some of them need an idle machine, and the others
# keep two processors busy.
set -euo pipefail
cd "$(dirname "$0")/.."
go=${GO:-go}

# go test starts packages in the order given. These take the longest and mostly wait, so they start first.
slow=(./bpf ./agent/internal/daemon ./agent/internal/cluster ./agent/internal/logs/tail ./gossip)
list=$("$go" list -e ./... | grep -v '/scripts/e2e$')
mapfile -t rest <<<"$list"

# make lint runs vet.
status=0
"$go" test -vet=off -p 4 "$@" "${slow[@]}" "${rest[@]}" || status=$?
"$go" test -vet=off "$@" ./scripts/e2e || status=$?
exit "$status"
