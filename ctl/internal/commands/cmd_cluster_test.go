package commands

import (
	"strings"
	"testing"

	"github.com/mxshield/mxshield/agent/control"
)

func TestPeersReportsMissingEncryptionOnlyForOpenPort(t *testing.T) {
	var open strings.Builder
	printPeers(&terminal{out: &open}, &control.Peers{Clustered: true, Addr: "127.0.0.1:7946"})
	wantContains(t, "output with an open port", open.String(), "not encrypted")

	var closed strings.Builder
	printPeers(&terminal{out: &closed}, &control.Peers{Clustered: true})
	wantLacks(t, "output without a port", closed.String(), "not encrypted")
}
