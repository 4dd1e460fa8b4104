package reputation

import (
	"context"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/mxshield/mxshield/agent/detect/dnslist"
	"github.com/mxshield/mxshield/agent/lib/resolve"
	"github.com/mxshield/mxshield/agent/lib/task/tasktest"
)

// faultyLists panics in Report once its fault is armed.
type faultyLists struct {
	*fakeLists
	fault tasktest.Fault
}

func (l *faultyLists) Report(ctx context.Context, a netip.Addr) []dnslist.Answer {
	l.fault.Check()
	return l.fakeLists.Report(ctx, a)
}

func TestRunRestartsAfterPanic(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fake := &fakeLists{results: map[string]dnslist.Answer{}, lists: []string{"bl.example"}}
		fake.set("198.51.100.25 bl.example", dnslist.Listed, "127.0.0.2")
		lists := &faultyLists{fakeLists: fake}
		c := newTestChecker(t, Options{Own: prefixes("198.51.100.25/32"), Lists: lists})

		lists.fault.Arm()
		tasktest.Start(t, c.Run).WantPanic()

		tasktest.Start(t, c.Run)
		time.Sleep(2 * time.Minute)
		if _, listed := c.Listed(); len(listed) != 1 {
			t.Errorf("after the restart, the listed addresses are %v, want one", listed)
		}
	})
}

// faultyResolver panics in Lookup once its fault is armed.
type faultyResolver struct {
	Resolver
	fault tasktest.Fault
}

func (r *faultyResolver) Lookup(context.Context, string, uint16) (resolve.Answer, error) {
	r.fault.Check()
	return resolve.Answer{NXDomain: true}, nil
}

// The SPF records are evaluated in goroutines of their own, where a panic would otherwise end the process.
func TestPanicInSPFCheckReachesCaller(t *testing.T) {
	r := new(faultyResolver)
	h := MailHost{Resolver: r, Domains: func() []string { return []string{"example.org", "example.net"} }}

	checkSPF := func(ctx context.Context) { h.checkSPF(ctx, netip.MustParseAddr("198.51.100.25")) }

	r.fault.Arm()
	tasktest.Start(t, checkSPF).WantPanic()
}
