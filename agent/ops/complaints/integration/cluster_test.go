package integration_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/daemon"
	"github.com/mxshield/mxshield/agent/daemon/agenttest"
)

// newPair starts a cluster of two nodes with a history of mail.
func newPair(t *testing.T) (a, b *testHost) {
	c := agenttest.NewCluster(t, daemon.Serve)
	add := func() *testHost {
		n := c.Add("")
		h := &testHost{Node: n, t: t, users: control.NewClient(n.Path("sock"), 30*time.Second)}
		h.addHistory()
		return h
	}

	a, b = add(), add()
	c.AwaitMembers()
	return a, b
}

// send logs a message from a user, and returns a copy of it.
func (h *testHost) send(id, login string) string {
	h.appendLines(time.Now(),
		"postfix/submission/smtpd[7]: "+id+": client=pc.example[198.18.0.5], sasl_method=PLAIN, sasl_username="+login,
		"postfix/cleanup[9]: "+id+": message-id=<m"+id+"@ours.example>",
		"postfix/qmgr[8]: "+id+": from=<"+login+">, size=1200, nrcpt=1 (queue active)")
	return strings.NewReplacer("ESMTP", "ESMTPSA", "x@shop.example", login).Replace(received(id, "198.18.0.5"))
}

// wantAnswer submits a message, and checks that the result or the error contains want.
func (h *testHost) wantAnswer(want, user, text string, flags ...string) {
	h.t.Helper()
	got, err := h.complain(user, text, flags...)
	if !strings.Contains(fmt.Sprint(got.Words, err), want) {
		h.t.Fatalf("complaint of %q on %s = %q, %v, want %q", user, h.Name, got.Words, err, want)
	}
}

func TestSavedCopyIsReportUnlessMovedToJunk(t *testing.T) {
	t.Parallel()
	host := newTestHost(t)
	saved := host.send("4Xk1ZW2cJh", "carl@ours.example")

	for _, text := range []string{
		saved,
		"Delivered-To: feedback@ours.example\n" + saved,
		received("4Xk1ZW2cJh", "198.18.0.5"),
		"Received: from in (in [198.18.7.7]) by store.provider.example with ESMTP id zzz1234567\n" + saved,
		"From: carl@ours.example\nSubject: Offer\nMessage-ID: <m4Xk1ZW2cJh@ours.example>\n\nBuy.\n",
	} {
		host.wantAnswer("not counted", "anna", text)
		host.wantAnswer(`sent by "carl@ours.example"`, "", text)
	}
	host.wantAnswer("not counted", "", "To: abuse@ours.example\n"+saved)
}

func TestReportWithReporterCountsUnlessMovedToJunk(t *testing.T) {
	t.Parallel()
	host := newTestHost(t)
	host.send("4Xk1ZW2cJh", "carl@ours.example")
	report := feedbackReport("4Xk1ZW2cJh", "198.18.0.5")

	host.wantAnswer(`sent by "carl@ours.example"`, "provider", report)
	host.wantAnswer("omit --reporter", "anna", report, "later")
	if got := host.Status().Complaints; got.Reports != 1 || len(got.Rejected) != 1 {
		t.Errorf("status = %+v, want one counted and one rejected report", got)
	}
}

func TestMarkedCopyCountsAgainstItsOwnSender(t *testing.T) {
	t.Parallel()
	host := newTestHost(t)
	header := "Delivered-To: feedback@ours.example\n" +
		strings.TrimSuffix(host.send("4Xk1ZW2cJh", "carl@ours.example"), "\nBuy.\n") + "X-Spam: Yes\n"
	incoming := host.deliver(time.Now(), "4Xk1ZW2222", "198.18.0.1")
	outgoing := host.send("4Xk1ZW3333", "dora@ours.example")
	const attachment = "Content-Type: message/rfc822\n\n"

	for _, rest := range []string{attachment + incoming, attachment + outgoing, "\n" + incoming} {
		host.wantAnswer(`sent by "carl@ours.example"`, "", header+"To: pat@far.example\n"+rest)
	}

	// Rspamd may also mark the spam that a user forwards to the abuse desk.
	host.wantAnswer("complained about 198.18.0.1", "", header+"To: abuse@ours.example\n"+attachment+incoming)
}

func TestReportAboutRelayedMailNamesLogin(t *testing.T) {
	t.Parallel()
	origin, relay := newPair(t)
	lastHop, _, _ := strings.Cut(relay.deliver(time.Now(), "4Xk1ZW2222", "198.18.0.25"), "From:")
	message := lastHop + origin.send("4Xk1ZW2cJh", "carl@ours.example")
	report := strings.Replace(feedbackReport("4Xk1ZW2cJh", "198.18.0.5"), "rfc822\n\n", "rfc822\n\n"+message, 1)

	origin.wantAnswer(`sent by "carl@ours.example"`, "", report)
	relay.wantAnswer(`sent by "carl@ours.example" on `+origin.Name, "", report)
}

func TestOutsiderCannotComplainThroughFeedbackMailbox(t *testing.T) {
	t.Parallel()
	host := newTestHost(t)
	victim := host.deliver(time.Now(), "4Xk1ZW2cJh", "198.18.0.1")
	plain := "Delivered-To: feedback@ours.example\n" + host.deliver(time.Now(), "4Xk1ZW2222", "198.18.0.6")
	header := strings.TrimSuffix(plain, "\nBuy.\n")

	host.wantAnswer("not counted", "", plain)
	host.wantAnswer("not counted", "", header+"Content-Type: message/rfc822\n\n"+victim)
	report := strings.Replace(feedbackReport("4Xk1ZW2cJh", "198.18.0.1"), "Source-IP: 127.0.0.1\n", "", 1)
	host.wantAnswer("not counted", "", header+report)
}

func TestReportReachesPeer(t *testing.T) {
	t.Parallel()
	a, b := newPair(t)
	a.wantAnswer(`sent by "carl@ours.example" on `+b.Name, "", b.send("4Xk1ZW2cJh", "carl@ours.example"))

	// This report does not contain the name, and the peer does not disclose it.
	a.wantAnswer("sent by an account on "+b.Name, "", feedbackReport("4Xk1ZW2cJh", "198.18.0.5"))

	// The node knows the name once the user has logged in there.
	a.send("4Xk1ZW2222", "carl@ours.example")
	a.Await("the login is named", func() bool {
		got, _ := a.complain("", feedbackReport("4Xk1ZW2cJh", "198.18.0.5"))
		return got.Login == "carl@ours.example"
	})

	a.wantAnswer("queued", "", feedbackReport("4Xk1ZW9999", "198.18.0.5"), "later")
	a.await("the report is rejected", func(s *control.Status) bool {
		return s.Complaints != nil && len(s.Complaints.Rejected) == 1
	})
	if got := a.Status().Complaints.Rejected[0].Reason; !strings.Contains(got, "4Xk1ZW9999") {
		t.Errorf("reason = %q, want it to name the message", got)
	}
}

func TestReportWaitsForPeerAcrossRestart(t *testing.T) {
	t.Parallel()
	a, b := newPair(t)
	saved := b.send("4Xk1ZW2cJh", "carl@ours.example")

	b.Stop()
	a.wantAnswer("could not ask "+b.Name, "", saved)
	a.Stop()
	a.Start()
	b.Start()
	b.await("the report arrives", func(s *control.Status) bool {
		return s.Complaints != nil && s.Complaints.Reports == 1
	})
}

func TestComplaintsAddUpAcrossNodes(t *testing.T) {
	t.Parallel()
	a, b := newPair(t)
	viaA := a.deliver(time.Now(), "4Xk1ZW2cJh", "198.18.0.1")
	viaB := b.deliver(time.Now(), "4Xk1ZW2222", "198.18.0.1")

	a.wantAnswer("1 user has", "anna", viaA)
	a.wantAnswer("mailing list", "ben", "Return-Path: <list@ours.example>\n"+viaB)
	a.wantAnswer("2 users have", "ben", "Return-Path: <x@shop.example>\n"+viaB)
	b.wantAnswer("2 users have", "Anna", viaB)
	b.wantAnswer("already complained", "ben", viaB)
	a.wantAnswer("withdrawn", "ben", viaB, "not_spam")

	for n := 2; n <= 20; n++ {
		got, err := a.complain(fmt.Sprint("user", n), []string{viaA, viaB}[n%2])
		if err != nil || got.Reporters != n || got.Blocked && n < 20 {
			t.Fatalf("complaint %d = %+v, %v, want as many reporters, and no block before 20", n, got, err)
		}
	}
	b.Await("the client is blocked", func() bool { return b.Why("198.18.0.1").Decision.Drop })
}

// A node that gets little of a sender's mail must compare the complaints with the mail of all nodes.
func TestComplaintRateIncludesMailOfPeers(t *testing.T) {
	t.Parallel()
	a, b := newPair(t)
	for i := range 400 {
		b.deliver(time.Now(), fmt.Sprintf("4Xk%07X", i), "198.18.0.1")
	}
	b.await("the mail is read", func(s *control.Status) bool { return s.Events["delivered"] == historyDays+400 })

	a.wantAnswer("few of its messages", "anna", a.deliver(time.Now(), "4Xk1ZW2cJh", "198.18.0.1"))
}

func TestComplaintsOfSuspendedPeerAreIgnored(t *testing.T) {
	t.Parallel()
	a, b := newPair(t)
	viaA := a.deliver(time.Now(), "4Xk1ZW2cJh", "198.18.0.1")
	b.wantAnswer("1 user has", "anna", b.deliver(time.Now(), "4Xk1ZW2222", "198.18.0.1"))

	a.Post("/v1/origin", control.OriginRequest{Do: "suspend", Node: b.Name}, new(any))
	b.wantAnswer("has suspended this node", "ben", viaA)
	a.wantAnswer("1 user has", "carl", viaA)
}
