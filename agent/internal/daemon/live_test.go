package daemon

import (
	"net/netip"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/lib/resolve/resolvetest"
	"github.com/mxshield/mxshield/agent/internal/ops/api"
)

// TestLive: the newest blocks come first, and of the logs only those that are late or cannot be read.
func TestLive(t *testing.T) {
	d := openTrapped(t, t.TempDir())
	desk := api.New(d.Office, nil, nil)
	desk.Reports = []api.Report{func(s *control.Status, warnings map[string]string) {
		s.Inputs = []control.Input{{ID: "good", Lag: 100, LagSeconds: 1}, {ID: "late", Lag: 100, LagSeconds: 60}, {ID: "gone", LastError: "no such file"}}
		warnings["x"] = "mind the gap"
	}}
	for _, a := range []string{"198.18.0.1/32", "198.18.0.2/32", "198.18.0.3/32"} {
		if _, err := desk.Block("ann", netip.MustParsePrefix(a), time.Hour, false, "spam"); err != nil {
			t.Fatal(err)
		}
	}
	l := desk.Live(2)
	if l.Blocks != 3 || len(l.Newest) != 2 || l.Newest[0].Prefix.String() != "198.18.0.3/32" || l.Newest[1].Prefix.String() != "198.18.0.2/32" {
		t.Errorf("%+v", l)
	}
	if len(l.Behind) != 2 || l.Behind[0].ID != "late" || l.Behind[1].ID != "gone" || len(l.Warnings) != 1 {
		t.Errorf("%+v, %q", l.Behind, l.Warnings)
	}
}

// BenchmarkLive is what a screen costs each second, beside half a million blocks.
func BenchmarkLive(b *testing.B) {
	_, r, _ := resolvetest.Serve(b)
	d := namedDaemon(b, r)
	for i := range 5 {
		d.blockMany(b, 100_000, netip.AddrFrom4([4]byte{byte(11 + i)}).String(), block.Dictionary, time.Now())
	}
	desk := api.New(d.Office, nil, nil)
	desk.Live(40)
	for b.Loop() {
		desk.Live(40)
	}
}
