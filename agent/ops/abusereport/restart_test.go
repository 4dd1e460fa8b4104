package abusereport

import (
	"context"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/lib/task/tasktest"
	"github.com/mxshield/mxshield/agent/store/storetest"
)

type faultyService struct{ fault tasktest.Fault }

func (s *faultyService) Report(context.Context, *IPReport) error {
	s.fault.Check()
	return nil
}

func (s *faultyService) Withdraw(context.Context, netip.Addr) error { return nil }

func TestRunRestartsAfterPanic(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		table := block.New(block.Options{})
		r, err := New(Options{Block: config.DefaultBlock(), Table: table, State: storetest.Open(t, t.TempDir())})
		if err != nil {
			t.Fatal(err)
		}

		service := new(faultyService)
		r.Outbox = NewOutbox(service, Policy{
			MayReport:      func(context.Context, netip.Addr) bool { return true },
			UnblockedSince: func(netip.Addr, time.Time) bool { return false },
		}, nil)
		r.Outbox.Add(&IPReport{Source: netip.MustParseAddr("198.18.0.1"), SendAfter: time.Now()}, time.Now())

		service.fault.Arm()
		tasktest.Start(t, r.Run).WantPanic()

		tasktest.Start(t, r.Run)
		time.Sleep(time.Minute)
		if s := r.Outbox.Status(time.Now()); s.Sent != 1 || s.Waiting != 0 {
			t.Errorf("status after the restart = %+v, want the report sent", s)
		}
	})
}
