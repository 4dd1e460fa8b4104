package abusereport

import (
	"context"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/lib/task/tasktest"
	"github.com/mxshield/mxshield/agent/internal/store/storetest"
)

type faultyReceiver struct{ fault tasktest.Fault }

func (r *faultyReceiver) Report(context.Context, *Notice) error {
	r.fault.Check()
	return nil
}

func (r *faultyReceiver) TakeBack(context.Context, netip.Addr) error { return nil }

func TestRunRestartsAfterPanic(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, err := New(Options{Config: config.Default(), State: storetest.Open(t, t.TempDir())})
		if err != nil {
			t.Fatal(err)
		}
		to := new(faultyReceiver)
		r.Outbox = NewOutbox(to, Rules{
			May: func(netip.Addr) bool { return true }, Undone: func(netip.Addr, time.Time) bool { return false },
		}, nil)
		r.Outbox.Add(&Notice{Source: netip.MustParseAddr("198.18.0.1"), Due: time.Now()}, time.Now())

		to.fault.Arm()
		tasktest.Start(t, r.Run).WantPanic()

		tasktest.Start(t, r.Run)
		time.Sleep(time.Minute)
		if s := r.Outbox.State(time.Now()); s.Sent != 1 || s.Waiting != 0 {
			t.Errorf("state after the restart: %+v", s)
		}
	})
}
