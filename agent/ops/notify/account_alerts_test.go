package notify

import (
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/detect/accounts"
	"github.com/mxshield/mxshield/agent/ops/reputation"
	"github.com/mxshield/mxshield/agent/store/storetest"
	"github.com/mxshield/mxshield/gossip"
)

// accountFixture is a Collector whose only alerts are about accounts. It must be used inside synctest.Test. Tests read
// its queue instead of delivering the messages.
type accountFixture struct {
	*Collector
	t           *testing.T
	tracker     *accounts.Tracker
	lockQueries int // calls of Sources.MissingLocks
}

func newAccountFixture(t *testing.T) *accountFixture {
	f := &accountFixture{t: t, tracker: accounts.New(day)}
	f.Collector = NewCollector(CollectorOptions{
		Destinations: Destinations{Notify: config.Notify{Command: "/nonexistent"}},
		Node:         "mx1",
		State:        storetest.Open(t, t.TempDir()),
		Table:        block.New(block.Options{Origin: "mx1"}),
		Accounts:     f.tracker,
		Log:          slog.New(slog.DiscardHandler),
		Cluster:      func() *gossip.Cluster { return nil },
	})
	return f
}

// openCase opens an incident about the account anna.
func (f *accountFixture) openCase(kind, text string) {
	incident := control.AccountCase{Login: "anna", Kind: kind, Since: time.Now(), Text: text}
	f.tracker.OpenCase(incident)
	f.ReportAccountCase(&incident, time.Now())
}

const notLockedOnPeer = "It is not locked on mx2."

// wantOneMessage polls for a third of resolveTimeout, and checks that this causes one message with all given parts.
func (f *accountFixture) wantOneMessage(parts ...string) {
	f.t.Helper()
	sources := Sources{
		Status:          func() (control.Status, map[string]string) { return control.Status{}, nil },
		ListedAddresses: func() []reputation.OwnAddress { return nil },
		DescribeLocks: func(string) string {
			f.lockQueries++
			return notLockedOnPeer
		},
	}

	box := f.Notifier.outboxes[0]
	earlier := len(box.queue)
	for range resolveTimeout / 3 / pollInterval {
		time.Sleep(pollInterval)
		f.Collect(sources, time.Now())
	}

	var got []string
	for _, m := range box.queue[earlier:] {
		got = append(got, m.Text())
	}
	for _, want := range parts {
		if len(got) != 1 || !strings.Contains(got[0], want) {
			f.t.Errorf("messages = %q, want one with %q", got, want)
		}
	}
}

// The operator closes the incident, and the account sends spam again before the first alert has been resolved.
func TestSecondCompromiseOfAccountIsReported(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newAccountFixture(t)
		f.openCase(control.CaseHacked, "first incident")
		f.wantOneMessage("first incident", notLockedOnPeer)

		f.tracker.CloseCase("anna", control.CaseHacked)
		f.openCase(control.CaseHacked, "second incident")
		f.wantOneMessage("second incident", notLockedOnPeer)
	})
}

func TestSecondSuspiciousLoginIsReported(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newAccountFixture(t)
		f.openCase(control.CaseNewNetwork, "first login")
		f.wantOneMessage("first login")

		f.tracker.CloseCase("anna", control.CaseNewNetwork)
		f.openCase(control.CaseNewNetwork, "second login")
		f.wantOneMessage("second login")
	})
}

func TestPeersAreAskedAboutLocksOnlyUntilAlertIsSent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newAccountFixture(t)
		f.openCase(control.CaseHacked, "sends spam")
		f.wantOneMessage(notLockedOnPeer)

		if f.lockQueries != 1 {
			t.Errorf("the peers were asked %d times, want once", f.lockQueries)
		}
	})
}
