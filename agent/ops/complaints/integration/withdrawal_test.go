package integration_test

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/scripts/seeds"
	"github.com/mxshield/mxshield/scripts/testenv"
)

const shop = "198.18.0.1"

// newSmallPair starts two nodes with so few mailboxes that the complaints of two users block a client.
func newSmallPair(t *testing.T) (a, b *testHost) {
	a, b = newPair(t)
	for _, h := range []*testHost{a, b} {
		h.appendLines(time.Now().AddDate(0, 0, -historyDays), mailboxLines("4XkBOX0001")...)
		h.appendLines(time.Now(), mailboxLines("4XkBOX0002")...)
		h.await("the deliveries are read", func(s *control.Status) bool { return s.Events["delivered"] == historyDays+2 })
	}
	return a, b
}

// mailboxLines returns the log lines of a message that reaches a mailbox.
func mailboxLines(id string) []string {
	return append(deliveryLines(id, "198.18.9.9"), "postfix/lmtp[9]: "+id+": to=<anna@ours.example>, "+
		"relay=mx1.ours.example[private/dovecot-lmtp], delay=0.1, delays=0.1/0/0/0, dsn=2.0.0, status=sent (250 Ok)")
}

// mustComplain submits a complaint or a withdrawal, and waits for its result.
func (h *testHost) mustComplain(user, text string, flags ...string) {
	h.t.Helper()
	if _, err := h.complain(user, text, flags...); err != nil {
		h.t.Fatalf("complaint of %q on %s with the flags %v: %v", user, h.Name, flags, err)
	}
}

// awaitQueue waits until the peers have handled all that was submitted on h. It sends a withdrawal without effect about
// any message, which is queued last.
func (h *testHost) awaitQueue(message string) {
	h.t.Helper()
	h.Await("the peers answer", func() bool {
		result, err := h.complain("nobody", message, "not_spam")
		return err == nil && !strings.Contains(result.Words, "could not ask")
	})
	h.await("nothing waits", func(s *control.Status) bool {
		return s.Complaints == nil || s.Complaints.Waiting+s.Complaints.Forwarded == 0
	})
}

// awaitBlocked waits until all of the hosts block the client, or none does.
func awaitBlocked(client string, want bool, hosts ...*testHost) {
	for _, h := range hosts {
		h.t.Helper()
		h.Await(fmt.Sprintf("blocked(%s) = %t", client, want), func() bool { return h.Why(client).Decision.Drop == want })
	}
}

// wantBlocked checks at once. A node has decided on a block or a lift when it has answered the complaint or withdrawal.
func wantBlocked(client string, want bool, hosts ...*testHost) {
	for _, h := range hosts {
		h.t.Helper()
		if got := h.Why(client).Decision.Drop; got != want {
			h.t.Fatalf("%s: blocked(%s) = %t, want %t", h.Name, client, got, want)
		}
	}
}

// toMailbox returns a message as it is stored in one of the site's mailboxes.
func toMailbox(mailbox, message string) string {
	return "Delivered-To: " + mailbox + "@ours.example\n" + message
}

// forward returns a user's message with another one attached.
func (h *testHost) forward(id, login, attached string) string {
	header := strings.TrimSuffix(h.send(id, login), "\nBuy.\n")
	return header + "Content-Type: message/rfc822\n\n" + attached
}

func TestUnattendedReportIsNoComplaint(t *testing.T) {
	t.Parallel()
	host := newTestHost(t)
	invoice := host.deliver(time.Now(), "4Xk1ZW2cJh", shop)
	forward := host.forward("4Xk1ZW2222", "anna@ours.example", invoice)
	header := strings.TrimSuffix(host.send("4Xk1ZW3333", "anna@ours.example"), "Buy.\n")
	quote := header + "Is this spam?\n\n" + invoice

	reports := []string{
		toMailbox("postmaster", forward),
		toMailbox("abuse+spam", forward),
		toMailbox("abuse", quote),
		toMailbox("hostmaster", invoice),
		"Envelope-To: security@ours.example\n" + invoice,
		"To: ben@ours.example\nCc: eva@ours.example, Help <postmaster@ours.example>\n" + forward,
	}
	for _, text := range reports {
		host.mustComplain("", text, "later")
	}
	host.await("all are rejected", func(s *control.Status) bool { return len(s.Complaints.Rejected) == len(reports) })

	status := host.Status().Complaints
	for _, report := range status.Rejected {
		if want := "not about your outgoing mail"; !strings.Contains(report.Reason, want) {
			t.Errorf("reason = %q, want it to contain %q", report.Reason, want)
		}
	}
	if status.Counted != 0 {
		t.Errorf("%d complaints were counted, want none", status.Counted)
	}

	// An operator's own command counts, and so does a move to Junk.
	host.wantAnswer("1 user has complained about "+shop, "", toMailbox("postmaster", forward))
	host.mustComplain("ben", toMailbox("postmaster", invoice), "later")
	host.await("the move to Junk counts", func(s *control.Status) bool { return s.Complaints.Counted == 2 })
}

func TestWithdrawalEndsBlockWithoutGracePeriod(t *testing.T) {
	t.Parallel()
	a, b := newSmallPair(t)
	viaA := a.deliver(time.Now(), "4Xk1ZW2cJh", shop)
	viaB := b.deliver(time.Now(), "4Xk1ZW2222", shop)

	b.mustComplain("anna", viaA)
	b.mustComplain("ben", viaB)
	awaitBlocked(shop, true, a, b)

	b.mustComplain("anna", viaA, "not_spam")
	awaitBlocked(shop, false, a, b)
	for _, h := range []*testHost{a, b} {
		why := h.Why(shop)
		if got := control.DescribeLift(why.Decision.Clear, time.Now()); !strings.Contains(got, "withdrawn") {
			t.Errorf("%s: the block ended %q, want a withdrawal as the reason", h.Name, got)
		}
	}

	a.mustComplain("eva", viaA)
	awaitBlocked(shop, true, a, b)
}

func TestComplaintOnUnreachablePeerKeepsBlock(t *testing.T) {
	t.Parallel()
	a, b := newSmallPair(t)
	viaA := a.deliver(time.Now(), "4Xk1ZW2cJh", shop)
	viaB := b.deliver(time.Now(), "4Xk1ZW2222", shop)

	a.mustComplain("anna", viaA)
	a.mustComplain("ben", viaA)
	awaitBlocked(shop, true, a, b)
	b.mustComplain("eva", viaB)
	b.Stop()
	a.Stop()
	a.Start()

	a.mustComplain("anna", viaA, "not_spam")
	wantBlocked(shop, true, a)
	a.mustComplain("ben", viaA, "not_spam")
	wantBlocked(shop, false, a)
}

func TestWithdrawalKeepsBlockWithOtherCause(t *testing.T) {
	t.Parallel()
	a, b := newSmallPair(t)
	spam := a.deliver(time.Now(), "4Xk1ZW2cJh", shop)

	// The nodes block the client for different causes, while they cannot reach each other.
	a.Stop()
	b.LogDictionaryAttack(shop, 30)
	awaitBlocked(shop, true, b)
	b.Stop()
	a.Start()
	a.mustComplain("anna", spam)
	a.mustComplain("ben", spam)
	awaitBlocked(shop, true, a)
	b.Start()
	for _, h := range []*testHost{a, b} {
		h.Await("both blocks are known", func() bool { return len(h.Why(shop).Entries) == 2 })
	}

	a.mustComplain("anna", spam, "not_spam")
	wantBlocked(shop, true, a, b)
}

func TestSuspendedPeerLiftsNothing(t *testing.T) {
	t.Parallel()
	a, b := newSmallPair(t)
	spam := a.deliver(time.Now(), "4Xk1ZW2cJh", shop)
	b.mustComplain("anna", spam)
	b.mustComplain("ben", spam)
	awaitBlocked(shop, true, a, b)

	a.Post("/v1/origin", control.OriginRequest{Do: "suspend", Node: b.Name}, new(any))
	b.wantAnswer("has suspended this node", "anna", spam, "not_spam")
	a.Await("the lift of the peer arrives", func() bool { return len(a.Why(shop).Entries) == 2 })
	wantBlocked(shop, true, a)
}

func TestRestartDoesNotWithdrawLaterComplaint(t *testing.T) {
	t.Parallel()
	a, b := newSmallPair(t)
	spam := b.deliver(time.Now(), "4Xk1ZW2cJh", shop)
	b.mustComplain("anna", spam)

	// The withdrawal waits on a, while the user complains again on b.
	b.Stop()
	a.wantAnswer("keeps trying", "anna", spam, "not_spam")
	a.Stop()
	b.Start()
	b.mustComplain("anna", spam, "not_spam")
	b.wantAnswer("1 user has", "anna", spam)

	a.Start()
	a.awaitQueue(spam)
	b.wantAnswer("2 users have", "ben", spam)
}

// TestOneUserBlocksNobody is a seeded search. One login moves a shop's mail to Junk and back, and forwards it to the
// report mailboxes, on either node and across restarts. Other users then block the shop, and the first cannot undo that.
func TestOneUserBlocksNobody(t *testing.T) {
	t.Parallel()
	runs := uint64(2)
	if testenv.Long.IsMet() {
		runs = 50
	}

	first := seeds.ForTest(t)
	for seed := first; seed < first+runs; seed++ {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			t.Parallel()
			searchOneUser(t, rand.New(rand.NewPCG(seed, 1)))
		})
	}
}

func searchOneUser(t *testing.T, r *rand.Rand) {
	a, b := newSmallPair(t)
	anyHost := func() *testHost { return []*testHost{a, b}[r.IntN(2)] }
	client := []string{shop, "2001:db8:5::25"}[r.IntN(2)]
	mail := []string{a.deliver(time.Now(), "4Xk1ZW2cJh", client), b.deliver(time.Now(), "4Xk1ZW2222", client)}
	anyMessage := func() string { return mail[r.IntN(len(mail))] }

	// act makes one move of the user. It ignores rejections, such as that of a repeated complaint.
	forwards := 0
	act := func() {
		h := anyHost()
		login := []string{"anna@ours.example", "Anna@Ours.example"}[r.IntN(2)]
		mailbox := []string{"postmaster", "abuse", "feedback", "noc"}[r.IntN(4)]
		switch r.IntN(7) {
		case 0, 1:
			_, _ = h.complain(login, anyMessage(), "later")
		case 2:
			_, _ = h.complain(login, anyMessage(), "later", "not_spam")
		case 3, 4:
			forwards++
			forward := anyHost().forward(fmt.Sprintf("4XkFWD%04d", forwards), login, anyMessage())
			_, _ = h.complain("", toMailbox(mailbox, forward), "later")
		case 5:
			_, _ = h.complain("", toMailbox(mailbox, anyMessage()), "later")
		case 6:
			h.Stop()
			h.Start()
		}
	}

	settle := func() {
		for _, h := range []*testHost{a, b, a} {
			h.awaitQueue(mail[0])
		}
	}

	for range 16 {
		act()
	}
	settle()
	_, _ = anyHost().complain("anna@ours.example", mail[0])
	for _, h := range []*testHost{a, b} {
		if entries := h.Why(client).Entries; len(entries) > 0 {
			t.Fatalf("%s has the entries %+v after the actions of one user, want none", h.Name, entries)
		}
	}

	anyHost().mustComplain("anna@ours.example", mail[0], "not_spam")
	anyHost().mustComplain("ben@ours.example", anyMessage())
	anyHost().mustComplain("eva@ours.example", anyMessage())
	awaitBlocked(client, true, a, b)
	for range 16 {
		act()
	}
	settle()
	anyHost().mustComplain("anna@ours.example", mail[0], "not_spam")
	wantBlocked(client, true, a, b)

	anyHost().mustComplain("ben@ours.example", mail[0], "not_spam")
	awaitBlocked(client, false, a, b)
}
