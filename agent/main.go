// Command mxshield-agent reads the mail server's log, blocks attacking sources, and maintains the blocklist in the
// kernel.
//
// This package keeps `go build -o mxshield-agent ./agent` working. Prefer agent/mxshield-agent, which is the same
// program, because `go install` names a program after its directory.
package main

import "github.com/mxshield/mxshield/agent/internal/daemon"

func main() { daemon.Main() }
