// Package office joins the two wings of the agent. Its Office is the Desk of package intake: it hears of lines, events and blocks, and passes them to the
// parts that help the people around the shield: accounts.go and habits.go to the books about our own users, office.go to the messages and reports,
// blockedpage.go and ownwish.go to the page for blocked senders.
package dispatch

import (
	"errors"
	"net/netip"
	"slices"
	"sync/atomic"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/detect/policy"
	"github.com/mxshield/mxshield/agent/internal/detect/score"
	"github.com/mxshield/mxshield/agent/internal/logs/tail"
	"github.com/mxshield/mxshield/agent/internal/ops/abusereport"
	"github.com/mxshield/mxshield/agent/internal/ops/accounts"
	"github.com/mxshield/mxshield/agent/internal/ops/anomaly"
	"github.com/mxshield/mxshield/agent/internal/ops/complaints"
	"github.com/mxshield/mxshield/agent/internal/ops/feeds"
	"github.com/mxshield/mxshield/agent/internal/ops/notify"
	"github.com/mxshield/mxshield/agent/internal/ops/replay"
	"github.com/mxshield/mxshield/agent/internal/ops/reputation"
	"github.com/mxshield/mxshield/agent/internal/ops/responder"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
	"github.com/mxshield/mxshield/agent/internal/pipeline"
	"github.com/mxshield/mxshield/gossip"
)

// Office joins the two wings: what the shield needs, and what helps the people around it. It is the Desk of the first one.
type Office struct {
	*pipeline.Pipeline
	*people
}

// people are the parts of the desk that hear from the shield.
type people struct {
	Accounts   *accounts.Tracker   // who logs in from where; it has a lock of its own
	Habits     *anomaly.Detector   // how much mail our own users send; it has a lock of its own
	Complained *complaints.Counter // who complained about whom; it has a lock of its own
	Readers    complaints.Readers
	Programs   LocalUsers    // who sends without a login on this host
	sendsBy    atomic.Uint32 // the maillog.MTA that sent the last message of our own side
	marks      *loginMarks   // nil without a cluster
	Guests     loginGuests
	Messenger  *notify.Collector
	Reporter   *abusereport.Reporter
	Feeds      *feeds.Store
	Teller     *responder.Responder // nil without tell_blocked
	Page       *blockedPage         // nil without blocked_page
	OwnMail    func(*maillog.Event) // counts what our own addresses send; nil without dns.own
}

// Join makes the desk of a shield that has not read its state file yet.
func Join(shield *pipeline.Pipeline) *Office {
	keep := shield.Config.Privacy.Keep
	d := &Office{Pipeline: shield, people: &people{
		Accounts: accounts.New(keep), Complained: complaints.NewCounter(), Habits: anomaly.New(anomaly.Options{Keep: keep}),
	}}
	shield.Desk, shield.ReadOld = d, replay.ReadOld
	d.OpenFeeds()
	d.OpenMessenger(nil, nil)
	if d.marks = newLoginMarks(shield); d.marks != nil {
		d.Accounts.Mark = d.marks.of
	}
	return d
}

// Restore implements Desk.
func (d *Office) Restore(saved func(string) []byte, now time.Time) error {
	d.people.Habits = anomaly.New(anomaly.Options{Seed: d.Keeper.Seed, Keep: d.Config.Privacy.Keep})
	return errors.Join(d.Accounts.Restore(saved, now), d.people.Habits.Restore(saved, now))
}

// Save implements Desk.
func (d *Office) Save(put func(string, []byte), now time.Time) {
	d.Accounts.Save(put, now)
	d.people.Habits.Save(put)
}

// Blocked implements Desk.
func (d *Office) Blocked(v *score.Verdict, source netip.Addr, res *block.Result, now time.Time) {
	if !res.Already {
		d.Messenger.Blocked(v, &res.Entry, now)
	}
	d.Reporter.Blocked(v, source, res, now)
}

// Spared implements Desk.
func (d *Office) Spared() { d.Messenger.Spared() }

// Reset implements Desk.
func (d *Office) Reset(list []netip.Prefix) { d.Complained.Forget(list) }

// Elsewhere implements Desk.
func (d *Office) Elsewhere(e *block.Entry) bool { return d.Guests.Welcome(e, d.Accounts) }

// LetIn implements Desk.
func (d *Office) LetIn(e *block.Entry) { d.Page.heard(e) }

// Exceptions implements Desk.
func (d *Office) Exceptions() []block.Never { return d.Guests.Rules() }

// Talks implements Desk.
func (d *Office) Talks(source netip.Addr) bool { return d.Teller.TalksTo(source) }

// OpenMessenger creates the part that tells people. status and listed may be nil: then it tells less.
func (d *Office) OpenMessenger(status func() (control.Status, map[string]string), listed func() []reputation.Own) {
	d.Messenger = notify.NewCollector(notify.CollectorOptions{
		Config: d.Config, Node: d.Node, State: d.Keeper, Table: d.Table, Accounts: d.Accounts, Log: d.Log, Status: status, Listed: listed,
		Members: func() *gossip.Cluster { g, _ := d.Cluster.Gossip(); return g },
	})
}

func (d *Office) OpenFeeds() {
	d.Feeds = feeds.NewStore(feeds.StoreOptions{Config: d.Config, Table: d.Table, State: d.Keeper, Warnings: d.Alarms, Panics: d.Mishaps, Log: d.Log, Shield: d.Shield, Score: d.WithScores})
}

// NewReporter creates the part that writes to abuse desks.
func (d *Office) NewReporter() (*abusereport.Reporter, error) {
	return abusereport.New(abusereport.Options{
		Config: d.Config, Node: d.Node, Resolver: d.Resolver, Table: d.Table, State: d.Keeper, Warnings: d.Alarms,
		Off: func() bool { return d.Power.Off() != nil }, Evidence: d.EvidenceAbout,
		Known: func(a netip.Addr) bool { return d.Known.Of(a, d.Steady(time.Now())).Here() || d.KnownSender(a) },
	})
}

// NewTeller creates the part that tells blocked senders why; nil without tell_blocked.
func (d *Office) NewTeller(flooded func() bool) *responder.Responder {
	return responder.New(responder.Options{
		Config: d.Config, Node: d.Node, Shield: d.Shield, Table: d.Table, Resolver: d.Resolver, MXs: d.MXs, Warnings: d.Alarms, Panics: d.Mishaps, Log: d.Log,
		Off: func() bool { return d.Power.Off() != nil }, Flooded: flooded, Peers: d.Cluster.PeerRules, Known: d.mayBeKnown,
		Own: func() (own []netip.Addr) { d.Locked(func() { own = slices.Clone(d.Own) }); return own },
		Rules: func(e *block.Entry, a netip.Addr) string {
			if g := policy.GroundsOf(e, a, d.Lists.Engine, d.Refusals); g != nil {
				return g.Reason
			}
			return ""
		},
		Link: func(source netip.Addr, until time.Time) string { return d.Page.Link(source, until) },
	})
}

// mayBeKnown reports whether mail of a source may have been accepted before, here or by another node.
func (d *Office) mayBeKnown(source netip.Addr) bool {
	if d.Config.Cluster != nil || d.KnownSender(source) || d.Known.Of(source, d.Steady(time.Now())).Known() {
		return true
	}
	e := d.StoredEvidence(d.PrefixOf(source))
	return e != nil && e.Accepted > 0
}

// OpenComplaints creates the part that takes complaints.
func (d *Office) OpenComplaints() *complaints.Inbox {
	return complaints.NewInbox(complaints.InboxOptions{
		Config: d.Config, Table: d.Table, State: d.Keeper, Known: d.Known, Accounts: d.Accounts, Book: d.Complained, Readers: &d.Readers, Warnings: d.Alarms, Log: d.Log,
		Logs: func() []tail.Input { return d.Inputs.Following() }, Score: d.WithScores, Judge: d.JudgeLocked,
		UserName: func(logged string) string { return string(d.Programs.Name([]byte(logged))) },
	})
}
