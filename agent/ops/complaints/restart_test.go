package complaints

import (
	"errors"
	"log/slog"
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/health"
	"github.com/mxshield/mxshield/agent/lib/task/tasktest"
	"github.com/mxshield/mxshield/agent/logs/stream"
	"github.com/mxshield/mxshield/agent/store/storetest"
)

func TestRunRestartsAfterPanic(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var fault tasktest.Fault
		log := slog.New(slog.DiscardHandler)
		inbox := NewInbox(InboxOptions{
			Block:         config.DefaultBlock(),
			Table:         block.New(block.Options{Origin: "mx1"}),
			State:         storetest.Open(t, t.TempDir()),
			Counter:       NewCounter(),
			UserEstimator: new(UserEstimator),
			Warnings:      health.NewWarnings(log),
			Log:           log,
			Logs: func() []stream.Input {
				fault.Check()
				return nil
			},
		})
		const atOnce, queued = false, true
		complain := func(later bool) error {
			complaint := control.Complaint{Address: netip.MustParseAddr("45.9.20.7"), Later: later}
			_, err := inbox.Complain(t.Context(), "joe", complaint)
			return err
		}

		fault.Arm()
		run := tasktest.Start(t, inbox.Run)
		if err := complain(atOnce); !errors.Is(err, errInternal) {
			t.Errorf("the complaint that caused the panic returned %v, want %v", err, errInternal)
		}
		run.WantPanic()

		// This complaint is queued, but its wake-up signal is lost, as when Run panics after receiving it.
		if err := complain(queued); err != nil {
			t.Fatal(err)
		}
		<-inbox.wakeup
		tasktest.Start(t, inbox.Run)
		synctest.Wait()

		var s control.Status
		inbox.Status(&s, nil)
		if s.Complaints == nil || s.Complaints.Waiting != 0 {
			t.Errorf("status after the restart = %+v, want an empty queue", s.Complaints)
		}
		if err := complain(atOnce); err == nil || !strings.Contains(err.Error(), "no mail log is available") {
			t.Errorf("a complaint after the restart returned %v, want the result of the search", err)
		}
	})
}
