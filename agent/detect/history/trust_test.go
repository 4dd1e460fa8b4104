package history

import (
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/detect/score"
	"github.com/mxshield/mxshield/agent/parse/maillog"
	"github.com/mxshield/mxshield/gossip/replica"
	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
)

const day = 24 * time.Hour

var client = netip.MustParseAddr("198.51.100.7")

// A host is a History with a clock.
type host struct {
	*History
	now   time.Time
	names uint64 // number of names that were used so far
}

// newHost returns a host whose first week of mail is over.
func newHost() *host {
	h := &host{History: New(score.DefaultConfig()), now: time.Date(2026, 3, 2, 0, 0, 0, 0, time.UTC)}
	h.observe(maillog.Event{Kind: maillog.Delivered, Source: netip.MustParseAddr("192.0.2.1")})
	h.now = h.now.Add(8 * day)
	return h
}

// observe records an event with a new name, and returns its points. The source defaults to client.
func (h *host) observe(e maillog.Event) float64 {
	if !e.Source.IsValid() {
		e.Source = client
	}

	h.names++
	if e.User == 0 {
		const scatter = 0x9e3779b97f4a7c15 // spreads consecutive numbers over all 64 bits
		e.User = h.names * scatter
	}
	e.Time = h.now
	result, _ := h.Observe(&e, h.now, h.now, new(score.Verdict))
	return result.Penalty
}

// A step is something that happens to the client.
type step func(*host)

// events returns a step that logs n events of one kind.
func events(kind maillog.Kind, n int) step {
	isSubmission := kind == maillog.AuthSuccess || kind == maillog.OutboundDelivery
	return func(h *host) {
		for range n {
			h.observe(maillog.Event{Kind: kind, Submission: isSubmission})
		}
	}
}

func wait(d time.Duration) step { return func(h *host) { h.now = h.now.Add(d) } }

var (
	mail  = events(maillog.Delivered, 1)
	login = events(maillog.AuthSuccess, 1)
	reply = events(maillog.OutboundDelivery, 1)
)

// peerReport simulates a peer's report that the client is a known sender.
func peerReport(h *host) { h.Senders.MergeFromPeer([]netip.Addr{client}, h.now) }

// useUpCredit logs offences that cancel the credit for two messages.
func useUpCredit(h *host) {
	events(maillog.UnknownRecipient, 5)(h)
	events(maillog.SpamReject, 5)(h)
}

// stolenLogin logs in from the client with an account that many other clients have used.
func stolenLogin(h *host) {
	const account = 7
	for i := range byte(20) {
		other := netip.AddrFrom4([4]byte{198, 18, i, 1})
		h.observe(maillog.Event{Kind: maillog.AuthSuccess, Source: other, User: account})
	}
	h.observe(maillog.Event{Kind: maillog.AuthSuccess, User: account})
}

// after returns a new host on which the steps have happened.
func after(steps ...step) *host {
	h := newHost()
	for _, s := range steps {
		s(h)
	}
	return h
}

func (h *host) activity() Activity { return h.Activity(client, h.now) }

// The credit for one message or login lasts about eleven weeks. Without credit, a client stays known for 30 days after
// its last message. It is a known sender after mail on two days, a login, mail from a local user or a peer's report.
func TestKindsOfKnownClient(t *testing.T) {
	type kinds struct{ known, sender, mailCredit bool }
	for _, tt := range []struct {
		name string
		host *host
		want kinds
	}{
		{"no events", after(), kinds{}},
		{"only offences", after(useUpCredit), kinds{}},
		{"one message", after(mail), kinds{known: true, mailCredit: true}},
		{"one message 10 weeks ago", after(mail, wait(70*day)), kinds{known: true, mailCredit: true}},
		{"one message 12 weeks ago", after(mail, wait(84*day)), kinds{}},
		{"mail on two days", after(mail, wait(day), mail), kinds{known: true, sender: true, mailCredit: true}},
		{"mail on two days, and offences", after(mail, wait(day), mail, useUpCredit), kinds{known: true, sender: true}},
		{"credit used up 30 days ago", after(mail, useUpCredit, wait(31*day-time.Second)), kinds{known: true}},
		{"credit used up 31 days ago", after(mail, useUpCredit, wait(31*day)), kinds{}},
		{"a login", after(login), kinds{known: true, sender: true}},
		{"a login 10 weeks ago", after(login, wait(70*day)), kinds{known: true}},
		{"a login 12 weeks ago", after(login, wait(84*day)), kinds{}},
		{"a login with a stolen account", after(stolenLogin), kinds{known: true}},
		{"mail from a user", after(reply), kinds{known: true, sender: true}},
		{"a peer's report", after(peerReport), kinds{known: true, sender: true}},
		{"a peer's report a week ago", after(peerReport, wait(7*day)), kinds{}},
	} {
		a := tt.host.activity()
		if got := (kinds{a.IsKnown(), a.IsKnownSender(), a.HasAcceptedMail()}); got != tt.want {
			t.Errorf("%s: got %+v, want %+v", tt.name, got, tt.want)
		}

		// A known client may repeat a mistake without a penalty.
		tt.host.observe(maillog.Event{Kind: maillog.Pregreet})
		points := tt.host.observe(maillog.Event{Kind: maillog.Pregreet})
		if (points == 0) != tt.want.known {
			t.Errorf("%s: a repeated mistake adds %v points, want none exactly if the client is known", tt.name, points)
		}
	}
}

func TestClientStaysKnownDuringItsBlock(t *testing.T) {
	h := after(mail, useUpCredit, wait(30*day))
	blockedAt := h.now
	wait(6 * day)(h)

	a := h.activity()
	if a.IsKnown() {
		t.Error("IsKnown 36 days after the last message = true, want false")
	}
	if !a.IsKnownSince(blockedAt) {
		t.Error("IsKnownSince(start of the block) = false, want true")
	}
}

// Each of these privileges needs more than a kind of known client, because an attacker could otherwise get it.
func TestWeakEvidenceGivesNoPrivilege(t *testing.T) {
	mayRelayWithoutPoints := func(h *host) bool { return h.observe(maillog.Event{Kind: maillog.RelayDenied}) == 0 }
	holdsMoreSessions := func(h *host) bool { return h.activity().IsLocallyKnownSender() }
	mayDelistItself := func(h *host) bool { return h.activity().MayUseSelfService() }
	hadLogin := func(h *host) bool { return h.activity().HadLoginBefore(h.now) }
	regularMail := func(h *host) {
		mail(h)
		wait(day)(h)
		mail(h)
	}

	for _, tt := range []struct {
		privilege    string
		has          func(*host) bool
		weak, strong step
	}{
		{"relay attempts without points", mayRelayWithoutPoints, regularMail, login},
		{"more sessions in a flood", holdsMoreSessions, peerReport, regularMail},
		{"self-service after a reply", mayDelistItself, reply, regularMail},
		{"self-service after a login", mayDelistItself, login, peerReport},
		{"more password guesses in trials after mail", hadLogin, regularMail, login},
		{"more password guesses in trials after a stolen login", hadLogin, stolenLogin, login},
	} {
		weak := after(tt.weak)
		if !weak.activity().IsKnown() {
			t.Errorf("%s: weak evidence leaves the client unknown, want it known", tt.privilege)
		}
		if tt.has(weak) {
			t.Errorf("%s: weak evidence gives the privilege, want it denied", tt.privilege)
		}

		if !tt.has(after(tt.strong)) {
			t.Errorf("%s: strong evidence does not give the privilege, want it given", tt.privilege)
		}
	}
}

// Peers are told that a client sends much mail if it has the credit for 20 messages, which halves each week.
func TestMailVolume(t *testing.T) {
	twoFailedLogins := events(maillog.AuthFailure, 2)
	for _, tt := range []struct {
		name string
		host *host
		want replica.MailVolume
	}{
		{"a login", after(login), replica.NoMail},
		{"19 messages", after(events(maillog.Delivered, 19)), replica.SomeMail},
		{"20 messages", after(events(maillog.Delivered, 20)), replica.MuchMail},
		{"20 messages a week ago", after(events(maillog.Delivered, 20), wait(7*day)), replica.SomeMail},
		{"20 messages and 30 points", after(events(maillog.Delivered, 20), twoFailedLogins), replica.NoMail},
	} {
		if got := tt.host.Standing(client, tt.host.now).MailVolume(); got != tt.want {
			t.Errorf("%s: MailVolume() = %v, want %v", tt.name, got, tt.want)
		}
	}
}

func TestWithAcceptedMailYieldsEachSenderOnce(t *testing.T) {
	h := &host{History: New(score.DefaultConfig()), now: newHost().now}
	var want []netip.Prefix
	for i := range 10_000 {
		e := maillog.Event{Kind: maillog.SpamReject, Source: netip.AddrFrom4([4]byte{20, byte(i >> 8), byte(i), 1})}
		if i%2 == 0 {
			e.Kind = maillog.Delivered
			want = append(want, netip.PrefixFrom(e.Source, 32))
		}
		h.observe(e)
	}

	if got := slices.Collect(h.WithAcceptedMail); !slices.Equal(got, want) {
		t.Errorf("WithAcceptedMail yields %d clients, want each of the %d senders once", len(got), len(want))
	}
}
