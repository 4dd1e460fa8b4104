package integration_test

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/daemon"
	"github.com/mxshield/mxshield/agent/daemon/agenttest"
	"github.com/mxshield/mxshield/scripts/testenv"
	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
)

// testHost is a running agent whose users submit complaints.
type testHost struct {
	*agenttest.Node
	t     *testing.T
	users *control.Client // client for the complaint socket
	admin *control.Client
}

// newTestHost starts an agent with the given additions to its config.
func newTestHost(t *testing.T, config ...string) *testHost {
	h := &testHost{Node: agenttest.Standalone(t, daemon.Serve, strings.Join(config, "")), t: t}
	h.users = control.NewClient(h.Path("complain.sock"), 30*time.Second)
	h.admin = control.NewClient(h.Path("sock"), 30*time.Second)
	agenttest.Eventually(t, "the complaint socket is open", func() bool {
		return control.IsListening(h.Path("complain.sock"))
	})
	return h
}

// appendLines appends lines to the mail log, each with a timestamp and host name.
func (h *testHost) appendLines(at time.Time, lines ...string) {
	h.t.Helper()
	var b strings.Builder
	for _, line := range lines {
		fmt.Fprintf(&b, "%s mx1 %s\n", at.Format(time.RFC3339), line)
	}
	h.AppendLog(b.String())
}

// await waits until ok accepts the status.
func (h *testHost) await(what string, ok func(*control.Status) bool) {
	h.t.Helper()
	h.Await(what, func() bool {
		s := h.Status()
		return ok(&s)
	})
}

// deliveryLines returns the log lines of a message from client.
func deliveryLines(id, client string) []string {
	return []string{
		"postfix/smtpd[7]: " + id + ": client=unknown[" + client + "]",
		"postfix/qmgr[8]: " + id + ": from=<x@shop.example>, size=1200, nrcpt=1 (queue active)",
	}
}

// deliver logs a message from client and returns the message as it is stored in the mailbox.
func (h *testHost) deliver(at time.Time, id, client string) string {
	h.t.Helper()
	h.appendLines(at, deliveryLines(id, client)...)
	return received(id, client)
}

// historyDays is more than a week. With a shorter history, every client that has sent mail counts as a known sender.
const historyDays = 12

// addHistory logs one message a day from 198.18.9.9, which makes it a known sender.
func (h *testHost) addHistory() {
	for day := historyDays; day > 0; day-- {
		h.deliver(time.Now().AddDate(0, 0, -day), fmt.Sprintf("4XkOLD%04d", day), "198.18.9.9")
	}
	h.await("the history has been read", func(s *control.Status) bool { return s.Events["delivered"] == historyDays })
}

// received returns a message from client as it is stored in the mailbox.
func received(id, client string) string { return receivedAt(time.Now(), id, client) }

// receivedAt is like received, for a message that arrived at another time.
func receivedAt(at time.Time, id, client string) string {
	return fmt.Sprintf("Received: from x (unknown [%s])\n"+
		"\tby mx1.ours.example (Postfix) with ESMTP id %s; %s\n"+
		"From: x@shop.example\n\nBuy.\n", client, id, at.Format(time.RFC1123Z))
}

// complain submits a message as a user. The flag "not_spam" withdraws a complaint, and "later" only queues it.
func (h *testHost) complain(user, text string, flags ...string) (control.ComplaintResult, error) {
	q := url.Values{"reporter": {user}}
	for _, key := range flags {
		q.Set(key, "1")
	}

	var result control.ComplaintResult
	err := h.users.Send(context.Background(), http.MethodPost, "/v1/complain", q, strings.NewReader(text), &result)
	return result, err
}

// Complaints from twenty users block an unknown client, but not a known sender.
func TestComplaintsBlockOnlyUnknownClients(t *testing.T) {
	t.Parallel()
	host := newTestHost(t)
	host.addHistory()
	spam := host.deliver(time.Now(), "4Xk1ZW2cJh", "198.18.0.1")
	newsletter := host.deliver(time.Now(), "4Xk1ZW2cJi", "198.18.9.9")

	for n := 1; n <= 20; n++ {
		user := fmt.Sprintf("user%d@ours.example", n)
		got, err := host.complain(user, spam)
		if err != nil {
			t.Fatalf("complaint %d: %v", n, err)
		}
		if got.Reporters != n {
			t.Fatalf("complaint %d: %d reporters, want %d", n, got.Reporters, n)
		}
		if want := n == 20; got.Blocked != want {
			t.Fatalf("complaint %d: blocked = %t, want %t", n, got.Blocked, want)
		}

		got, err = host.complain(user, newsletter)
		if err != nil || got.Blocked {
			t.Fatalf("complaint %d about a known sender = %+v, %v, want no block", n, got, err)
		}
	}

	got, err := host.complain("User1@ours.example", spam)
	if err == nil || !strings.Contains(err.Error(), "already complained") {
		t.Errorf("repeated complaint = %+v, %v, want it rejected as a duplicate", got, err)
	}
	why := host.Why("198.18.0.1")
	if !why.Decision.Drop || why.Evidence == nil || !strings.HasPrefix(why.Evidence.Words, "20 complaints") {
		t.Errorf("why for the unknown client = %q, %+v, want a block for 20 complaints", why.Words, why.Evidence)
	}
	why = host.Why("198.18.9.9")
	if why.Decision.Drop || why.Known == nil || why.Known.Counts["complaint"] != 20 {
		t.Errorf("why for the known sender = %q, %+v, want 20 complaints and no block", why.Words, why.Known)
	}

	// An unblock discards the earlier complaints.
	unblock := control.UnblockRequest{Prefixes: []string{"198.18.0.1"}, Hold: "0s"}
	if err := host.admin.Post(t.Context(), "/v1/unblock", unblock, new(control.Done)); err != nil {
		t.Fatal(err)
	}
	if got, err := host.complain("late@ours.example", spam); err != nil || got.Reporters != 1 || got.Blocked {
		t.Errorf("complaint after an unblock = %+v, %v, want 1 reporter and no block", got, err)
	}
}

// A newsletter service has many hosts. A new one is not blocked even if hundreds of users move its mail to Junk.
func TestNeighbourOfKnownSendersIsNotBlocked(t *testing.T) {
	t.Parallel()
	host := newTestHost(t)
	host.addHistory()

	// Five hosts in the /24 have each sent mail on two days.
	for day := 2; day > 0; day-- {
		for i := range 5 {
			client := fmt.Sprintf("198.18.0.%d", 10+i)
			host.deliver(time.Now().AddDate(0, 0, -day), fmt.Sprintf("4XkNEW%d%d", day, i), client)
		}
	}
	host.await("the mail of the other hosts has been read", func(s *control.Status) bool {
		return s.Events["delivered"] == historyDays+5*2
	})

	newsletter := host.deliver(time.Now(), "4Xk1ZW2cJh", "198.18.0.1")
	for i := range 200 {
		got, err := host.complain(fmt.Sprint(i), newsletter)
		if err != nil || got.Blocked || !strings.Contains(got.Words, "its network has 5 known clients") {
			t.Fatalf("complaint %d = %+v, %v, want no block because of 5 known neighbors", i+1, got, err)
		}
	}
}

// Moving a message out of Junk withdraws the user's complaint, but earns the source no credit.
func TestNotSpamWithdrawsComplaint(t *testing.T) {
	t.Parallel()
	host := newTestHost(t)
	spam := host.deliver(time.Now(), "4Xk1ZW2cJh", "198.18.0.1")

	got, err := host.complain("anna", spam, "not_spam")
	if err != nil || !strings.Contains(got.Words, "has no complaint about") {
		t.Errorf("not_spam without a complaint = %+v, %v, want nothing to withdraw", got, err)
	}

	if _, err := host.complain("anna", spam); err != nil {
		t.Fatal(err)
	}
	got, err = host.complain("anna", spam, "not_spam")
	if err != nil || got.Reporters != 0 || !strings.Contains(got.Words, "withdrawn") {
		t.Errorf("not_spam after a complaint = %+v, %v, want it withdrawn", got, err)
	}
	if why := host.Why("198.18.0.1"); why.Known != nil && (why.Known.Score != 0 || why.Known.Counts["complaint"] != 0) {
		t.Errorf("record of the client = %+v, want no score and no complaint", why.Known)
	}
}

// A message that is moved to Junk by mistake and back immediately leaves no complaint.
func TestNotSpamWithdrawsPendingComplaint(t *testing.T) {
	t.Parallel()
	host := newTestHost(t)
	spam := host.deliver(time.Now(), "4Xk1ZW2cJh", "198.18.0.1")

	for i := range 20 {
		user := fmt.Sprintf("user%d@ours.example", i)
		if _, err := host.complain(user, spam, "later"); err != nil {
			t.Fatal(err)
		}
		if got, err := host.complain(user, spam, "not_spam"); err != nil || !strings.Contains(got.Words, "withdrawn") {
			t.Errorf("not_spam of %s = %+v, %v, want the complaint withdrawn", user, got, err)
		}
	}

	if got, err := host.complain("anna@ours.example", spam); err != nil || got.Reporters != 1 {
		t.Errorf("the only remaining complaint = %+v, %v, want 1 reporter", got, err)
	}
}

// A complaint from a subscriber of a local mailing list does not count against the host that posted to the list.
func TestComplaintAboutLocalListIsRejected(t *testing.T) {
	t.Parallel()
	host := newTestHost(t)
	host.addHistory()
	post := host.deliver(time.Now(), "4Xk1ZW2cJh", "198.18.0.1")

	// The message was then submitted again on this host. Only its envelope sender tells a list from a forwarding.
	again := strings.ReplaceAll(received("4Xk1ZW2cJi", "127.0.0.1"), "\nFrom: x@shop.example\n\nBuy.\n", "\n")

	for sender, counts := range map[string]bool{
		"news-bounces@lists.ours.example":         false,
		"x@shop.example":                          true,
		"SRS0=abc=de=shop.example=x@ours.example": true,
		"": true,
	} {
		for i := range 5 {
			got, err := host.complain(fmt.Sprint(sender, i), "Return-Path: <"+sender+">\n"+again+post)
			if counts && err != nil {
				t.Errorf("complaint about mail from %q: %v, want it counted", sender, err)
			}
			if !counts && (err == nil || !strings.Contains(err.Error(), "mailing list")) {
				t.Errorf("complaint about mail from %q = %+v, %v, want an error about a mailing list", sender, got, err)
			}
		}
	}
}

// feedbackReport returns a provider's ARF report about a message that this host received from client and sent on.
func feedbackReport(id, client string) string {
	return "From: fbl@provider.example\n" +
		"Content-Type: multipart/report; report-type=feedback-report; boundary=b\n\n" +
		"--b\nContent-Type: message/feedback-report\n\n" +
		"Feedback-Type: abuse\nUser-Agent: x\nVersion: 1\nSource-IP: 127.0.0.1\n\n" +
		"--b\nContent-Type: message/rfc822\n\n" +
		"Received: from mx1.ours.example (mx1.ours.example [127.0.0.1]) " +
		"by in.provider.example with ESMTPS id zzz1234567\n" + received(id, client) + "\n--b--\n"
}

// A provider's report about a local user opens a case and blocks nothing.
func TestFeedbackReportOpensCaseWithoutBlocking(t *testing.T) {
	t.Parallel()
	host := newTestHost(t)

	// Carl submits one message, and another arrives from outside.
	host.appendLines(time.Now(),
		"postfix/submission/smtpd[7]: 4Xk1ZW2cJh: client=home.example[198.18.0.5], "+
			"sasl_method=PLAIN, sasl_username=carl@ours.example",
		"postfix/qmgr[8]: 4Xk1ZW2cJh: from=<carl@ours.example>, size=1200, nrcpt=1 (queue active)")
	host.deliver(time.Now(), "4Xk1ZW2222", "198.18.0.6")

	got, err := host.complain("", feedbackReport("4Xk1ZW2cJh", "198.18.0.5"))
	if err != nil {
		t.Fatalf("feedback report: %v", err)
	}
	if got.Login != "carl@ours.example" || got.Blocked || got.Source.IsValid() {
		t.Errorf("feedback report = %+v, want the login carl@ours.example, and no source or block", got)
	}

	var accounts control.Accounts
	if err := host.admin.Get(t.Context(), "/v1/accounts", nil, &accounts); err != nil {
		t.Fatal(err)
	}
	if len(accounts.Accounts) != 1 {
		t.Fatalf("accounts = %+v, want one", accounts.Accounts)
	}
	if carl := accounts.Accounts[0]; carl.Login != "carl@ours.example" || carl.Cases[0].Kind != control.CaseComplaint {
		t.Errorf("account = %+v, want carl@ours.example with a complaint", carl)
	}

	// Reports about the other message, or about an unknown one, are rejected.
	for want, text := range map[string]string{
		"only forwarded by this host": feedbackReport("4Xk1ZW2222", "198.18.0.6"),
		"the mail log has no":         feedbackReport("4Xk1ZW3333", "198.18.0.6"),
	} {
		if got, err := host.complain("", text); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("feedback report = %+v, %v, want an error that contains %q", got, err, want)
		}
	}

	// Behind a NAT, the agent may not know the address that a provider sees. Some providers omit Source-IP.
	for _, source := range []string{"Source-IP: 198.18.0.99\n", ""} {
		behindNAT := strings.NewReplacer("Source-IP: 127.0.0.1\n", source, "[127.0.0.1]", "[198.18.0.99]")
		text := behindNAT.Replace(feedbackReport("4Xk1ZW2cJh", "198.18.0.5"))
		if got, err := host.complain("", text); err != nil || got.Login != "carl@ours.example" {
			t.Errorf("feedback report with %q = %+v, %v, want the login carl@ours.example", source, got, err)
		}
	}

	// A reader sends Carl's message to the abuse mailbox, in the text of its own.
	reportHeader := "Delivered-To: abuse@ours.example\n" +
		strings.TrimSuffix(received("4Xk1ZW2222", "198.18.0.6"), "Buy.\n")
	for _, quote := range []string{"", "> "} {
		quoted := quote + strings.ReplaceAll(received("4Xk1ZW2cJh", "198.18.0.5"), "\n", "\n"+quote)
		text := reportHeader + quoted
		if got, err := host.complain("", text); err != nil || got.Login != "carl@ours.example" {
			t.Errorf("inline report quoted with %q = %+v, %v, want the login carl@ours.example", quote, got, err)
		}
	}

	// None of this counts against a client.
	for _, address := range []string{"198.18.0.5", "198.18.0.6"} {
		why := host.Why(address)
		hasScore := why.Known != nil && why.Known.Score > 0
		if why.Decision.Drop || hasScore {
			t.Errorf("why %s = %q, want no block and no score", address, why.Words)
		}
	}
}

// One reporter complains about a thousand messages from different sources, or ten thousand in the long test. Processing
// takes seconds and blocks no source.
func TestComplaintFloodFromOneReporterBlocksNothing(t *testing.T) {
	t.Parallel()
	n := 1000
	if testenv.Long.IsMet() {
		n = 10_000
	}
	host := newTestHost(t)

	var lines, mails []string
	for i := range n {
		id := fmt.Sprintf("4Xk%07X", i)
		client := fmt.Sprintf("198.18.%d.%d", i>>8, i&255)
		lines = append(lines, deliveryLines(id, client)...)
		mails = append(mails, received(id, client))
	}
	host.appendLines(time.Now(), lines...)

	start := time.Now()
	for _, text := range mails {
		if _, err := host.complain("anna", text, "later"); err != nil {
			t.Fatal(err)
		}
	}

	var status control.Status
	host.await("all complaints are verified", func(s *control.Status) bool {
		status = *s
		stats := s.Complaints
		return stats != nil && stats.Waiting == 0 && stats.Counted+stats.Refused["too_many"] == uint64(n)
	})
	const dailyLimit = 100 // complaints of one reporter
	if got := status.Complaints.Counted; got != dailyLimit {
		t.Errorf("%d complaints were counted, want %d", got, dailyLimit)
	}
	if got := status.Blocks.Blocks; got != 0 {
		t.Errorf("%d sources are blocked, want none", got)
	}
	t.Log("elapsed:", time.Since(start))
}

// Each rejected complaint gets a reason and is counted in the status.
func TestRejectedComplaintsAreCounted(t *testing.T) {
	t.Parallel()
	host := newTestHost(t)
	mail := host.deliver(time.Now(), "4Xk1ZW2cJh", "198.18.0.1")

	lastYear := time.Now().AddDate(-1, 0, 0)
	for want, text := range map[string]string{
		"not an email message":           "hello",
		"the mail log has no accepted":   received("4Xk1ZW9999", "198.18.0.1"),
		"message 4Xk1ZW2cJh from 198":    strings.Replace(mail, "198.18.0.1", "198.18.0.2", 1),
		"own users":                      strings.Replace(mail, "with ESMTP", "with ESMTPSA", 1),
		"the mail log only goes back to": receivedAt(lastYear, "4Xk1ZW9999", "198.18.0.1"),
	} {
		var apiErr *control.Error
		if got, err := host.complain("anna", text); !errors.As(err, &apiErr) || !strings.Contains(apiErr.Text, want) {
			t.Errorf("complaint = %+v, %v, want an API error that contains %q", got, err, want)
		}
	}

	var s control.Status
	if err := host.admin.Get(t.Context(), "/v1/status", nil, &s); err != nil {
		t.Fatal(err)
	}
	// Two of the five complaints have the same cause.
	if s.Complaints == nil || len(s.Complaints.Refused) != 4 || s.Complaints.Counted != 0 {
		t.Errorf("status = %+v, want 4 causes of rejection and no counted complaint", s.Complaints)
	}
	if err := host.users.Get(t.Context(), "/v1/status", nil, &s); err == nil {
		t.Error("the complaint socket serves the status, want an error")
	}
}

// On a host with thirty users, two complaints block an unknown client, but one does not. A known sender is not blocked.
func TestTwoComplaintsBlockOnSmallHost(t *testing.T) {
	t.Parallel()
	host := newTestHost(t)
	const users = 30
	for day := historyDays; day > 0; day-- {
		at := time.Now().AddDate(0, 0, -day)
		id := fmt.Sprintf("4XkOLD%04d", day)
		host.deliver(at, id, "198.18.9.9")
		for i := range users {
			line := fmt.Sprintf("postfix/lmtp[9]: %s: to=<reader%d@ours.example>, relay=mx1[private/lmtp], "+
				"delay=1, delays=0/0/0/1, dsn=2.0.0, status=sent (250 2.0.0 Saved)", id, i)
			host.appendLines(at, line)
		}
	}
	host.await("the history has been read", func(s *control.Status) bool {
		return s.Events["recipient"] == historyDays*users
	})

	spam := host.deliver(time.Now(), "4Xk1ZW2cJh", "198.18.0.1")
	newsletter := host.deliver(time.Now(), "4Xk1ZW2cJi", "198.18.9.9")
	for i := range 2 {
		user := fmt.Sprintf("reader%d@ours.example", i)
		if got, err := host.complain(user, spam); err != nil || got.Blocked != (i == 1) {
			t.Errorf("complaint %d = %+v, %v, want a block at the second", i+1, got, err)
		}
		if got, err := host.complain(user, newsletter); err != nil || got.Blocked {
			t.Errorf("complaint %d about a known sender = %+v, %v, want no block", i+1, got, err)
		}
	}
}

// A spam message yields a report to the abuse contact of its source, whether or not the source is blocked. A message
// that is not in the log yields none.
func TestSpamReportRequiresMessageInLog(t *testing.T) {
	t.Parallel()
	host := newTestHost(t, "report: {from: abuse@ours.example}\nown_domains: [ours.example]\n")
	spam := host.deliver(time.Now(), "4Xk1ZW2cJh", "198.18.0.1") + "To: reader7@ours.example"

	write := func(text string) (report control.AbuseReport, err error) {
		query := url.Values{"to": {"desk@example.com"}}
		err = host.admin.Send(t.Context(), http.MethodPost, "/v1/report/spam", query, strings.NewReader(text), &report)
		return report, err
	}
	var report control.AbuseReport
	host.await("the mail is in the log", func(*control.Status) bool {
		report, _ = write(spam)
		return report.Draft != ""
	})

	text := strings.Join(report.Lines, "\n")
	if report.To != "desk@example.com" || report.Earlier != "" {
		t.Errorf("report = %+v, want a first report to desk@example.com", report)
	}
	if !strings.Contains(text, "198.18.0.1 sent spam") || !strings.Contains(text, "From: x@shop.example") {
		t.Errorf("text = %q, want it to name the client and the sender", text)
	}
	if strings.Contains(text, "ours.example (") {
		t.Errorf("text = %q, want no local host name", text)
	}

	for _, none := range []string{
		received("4XkFORGED1", "198.18.0.2"),
		received("4Xk1ZW2cJh", "198.18.0.2"),
		"no mail",
	} {
		if report, err := write(none); err == nil {
			t.Errorf("report about %q = %+v, want an error", none, report)
		}
	}
}
