#!/usr/bin/env bash
# Lists the packages of the product in whose tests the race detector can find a fault: those that start goroutines,
# timers, servers or an agent.
set -euo pipefail
cd "$(dirname "$0")/.."

concurrent='^\s*go [[:alpha:]]|\.Go\(|AfterFunc\(|httptest\.New[[:alpha:]]*Server\(|agenttest\.'
grep -rlE --include '*.go' --exclude-dir testdata "$concurrent" ./agent ./bpf ./ctl ./gossip | xargs dirname |
	sort -ru # in this order, the slow packages in gossip and ctl start first
