package commands

import (
	"strings"
	"testing"

	"github.com/mxshield/mxshield/agent/control"
)

func TestPeersReportsMissingEncryptionOnlyForOpenPort(t *testing.T) {
	for addr, want := range map[string]bool{"": false, "127.0.0.1:7946": true} {
		var out strings.Builder
		printPeers(&terminal{out: &out}, &control.Peers{Clustered: true, Addr: addr})
		if got := strings.Contains(out.String(), "not encrypted"); got != want {
			t.Errorf("with the address %q, the output says \"not encrypted\": %t, want %t:\n%s", addr, got, want, &out)
		}
	}
}
