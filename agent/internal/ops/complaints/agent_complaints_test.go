package complaints_test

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
	"github.com/mxshield/mxshield/agent/internal/daemon"
	"github.com/mxshield/mxshield/agent/internal/daemon/agenttest"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// testHost is a running agent whose users submit complaints.
type testHost struct {
	*agenttest.Node
	t     *testing.T
	users *control.Client // client for the complaint socket
	admin *control.Client
}

func newTestHost(t *testing.T, more ...string) *testHost {
	m := &testHost{Node: agenttest.Standalone(t, daemon.Serve, strings.Join(more, "")), t: t}
	m.users, m.admin = control.NewClient(m.Path("complain.sock"), 30*time.Second), control.NewClient(m.Path("sock"), 30*time.Second)
	agenttest.Eventually(t, "the complaint socket is open", func() bool {
		return control.IsListening(m.Path("complain.sock"))
	})
	return m
}

// appendLines appends lines to the mail log, each with a timestamp and host name.
func (m *testHost) appendLines(at time.Time, lines ...string) {
	m.t.Helper()
	var b strings.Builder
	for _, line := range lines {
		fmt.Fprintf(&b, "%s mx1 %s\n", at.Format(time.RFC3339), line)
	}
	m.AppendLog(b.String())
}

// await waits until ok accepts the status.
func (m *testHost) await(what string, ok func(*control.Status) bool) {
	m.t.Helper()
	m.Await(what, func() bool {
		s := m.Status()
		return ok(&s)
	})
}

// deliver logs a message from client and returns the message as it is stored in the mailbox.
func (m *testHost) deliver(at time.Time, id, client string) string {
	m.t.Helper()
	m.appendLines(at, "postfix/smtpd[7]: "+id+": client=unknown["+client+"]", "postfix/qmgr[8]: "+id+": from=<x@shop.example>, size=1200, nrcpt=1 (queue active)")
	return received(id, client)
}

// addHistory logs more than a week of mail. With a shorter history, every client that has sent mail counts as a known
// sender.
func (m *testHost) addHistory() {
	for day := 12; day > 0; day-- {
		m.deliver(time.Now().AddDate(0, 0, -day), fmt.Sprintf("4XkOLD%04d", day), "198.18.9.9")
	}
	m.await("the history has been read", func(s *control.Status) bool { return s.Events["delivered"] == 12 })
}

func received(id, client string) string {
	return fmt.Sprintf("Received: from x (unknown [%s])\n\tby mx1.ours.example (Postfix) with ESMTP id %s; %s\nFrom: x@shop.example\n\nBuy.\n", client, id, time.Now().Format(time.RFC1123Z))
}

func (m *testHost) complain(user, text string, more ...string) (control.ComplaintResult, error) {
	q := url.Values{"reporter": {user}}
	for _, key := range more {
		q.Set(key, "1")
	}
	var c control.ComplaintResult
	err := m.users.Send(context.Background(), http.MethodPost, "/v1/complain", q, strings.NewReader(text), &c)
	return c, err
}

// Complaints from twenty users block an unknown client, but not a known sender.
func TestComplaintsBlockOnlyUnknownClients(t *testing.T) {
	t.Parallel()
	m := newTestHost(t)
	m.addHistory()
	spam := m.deliver(time.Now(), "4Xk1ZW2cJh", "198.18.0.1")
	newsletter := m.deliver(time.Now(), "4Xk1ZW2cJi", "198.18.9.9")
	for i := range 20 {
		user := fmt.Sprintf("user%d@ours.example", i)
		if c, err := m.complain(user, spam); err != nil || c.Reporters != i+1 || c.Blocked != (i == 19) {
			t.Fatalf("complaint %d: %+v, %v", i+1, c, err)
		}
		if c, err := m.complain(user, newsletter); err != nil || c.Blocked {
			t.Fatalf("complaint %d about a known sender: %+v, %v", i+1, c, err)
		}
	}
	if c, err := m.complain("User1@ours.example", spam); err == nil || !strings.Contains(err.Error(), "already complained") {
		t.Errorf("repeated complaint: %+v, %v", c, err)
	}
	if w := m.Why("198.18.0.1"); !w.Decision.Drop || w.Evidence == nil || !strings.HasPrefix(w.Evidence.Words, "20 complaints") {
		t.Errorf("%s, %+v", w.Words, w.Evidence)
	}
	if w := m.Why("198.18.9.9"); w.Decision.Drop || w.Known == nil || w.Known.Counts["complaint"] != 20 {
		t.Errorf("%s, %+v", w.Words, w.Known)
	}
	if err := m.admin.Post(t.Context(), "/v1/unblock", control.UnblockRequest{Prefixes: []string{"198.18.0.1"}, Hold: "0s"}, new(control.Done)); err != nil {
		t.Fatal(err)
	}
	if c, err := m.complain("late@ours.example", spam); err != nil || c.Reporters != 1 || c.Blocked {
		t.Errorf("after an unblock: %+v, %v", c, err)
	}
}

// A newsletter service has many hosts. A new one is not blocked even if hundreds of users move its mail to Junk.
func TestNeighbourOfKnownSendersIsNotBlocked(t *testing.T) {
	t.Parallel()
	m := newTestHost(t)
	m.addHistory()
	for day := 2; day > 0; day-- {
		for host := range 5 {
			m.deliver(time.Now().AddDate(0, 0, -day), fmt.Sprintf("4XkNEW%d%d", day, host), fmt.Sprintf("198.18.0.%d", 10+host))
		}
	}
	m.await("the mail of the other hosts has been read", func(s *control.Status) bool {
		return s.Events["delivered"] == 22
	})
	newsletter := m.deliver(time.Now(), "4Xk1ZW2cJh", "198.18.0.1")
	for i := range 200 {
		if c, err := m.complain(fmt.Sprint(i), newsletter); err != nil || c.Blocked || !strings.Contains(c.Words, "its network has 5 known senders") {
			t.Fatalf("complaint %d: %+v, %v", i+1, c, err)
		}
	}
}

// Moving a message out of Junk withdraws the user's complaint, but earns the source no credit.
func TestNotSpamWithdrawsComplaint(t *testing.T) {
	t.Parallel()
	m := newTestHost(t)
	spam := m.deliver(time.Now(), "4Xk1ZW2cJh", "198.18.0.1")
	if c, err := m.complain("anna", spam, "not_spam"); err != nil || !strings.Contains(c.Words, "has no complaint about") {
		t.Errorf("%+v, %v", c, err)
	}
	if _, err := m.complain("anna", spam); err != nil {
		t.Fatal(err)
	}
	if c, err := m.complain("anna", spam, "not_spam"); err != nil || c.Reporters != 0 || !strings.Contains(c.Words, "withdrawn") {
		t.Errorf("%+v, %v", c, err)
	}
	if w := m.Why("198.18.0.1"); w.Known != nil && (w.Known.Score != 0 || w.Known.Counts["complaint"] != 0) {
		t.Errorf("%+v", w.Known)
	}
}

// A message that is moved to Junk by mistake and back immediately leaves no complaint.
func TestNotSpamWithdrawsPendingComplaint(t *testing.T) {
	t.Parallel()
	m := newTestHost(t)
	spam := m.deliver(time.Now(), "4Xk1ZW2cJh", "198.18.0.1")
	for i := range 20 {
		user := fmt.Sprintf("user%d@ours.example", i)
		if _, err := m.complain(user, spam, "later"); err != nil {
			t.Fatal(err)
		}
		if c, err := m.complain(user, spam, "not_spam"); err != nil || !strings.Contains(c.Words, "withdrawn") {
			t.Errorf("%+v, %v", c, err)
		}
	}
	if c, err := m.complain("anna@ours.example", spam); err != nil || c.Reporters != 1 {
		t.Errorf("the only remaining complaint: %+v, %v", c, err)
	}
}

// A complaint from a subscriber of a local mailing list does not count against the host that posted to the list.
func TestComplaintAboutLocalListIsRejected(t *testing.T) {
	t.Parallel()
	m := newTestHost(t)
	m.addHistory()
	post := m.deliver(time.Now(), "4Xk1ZW2cJh", "198.18.0.1")
	again := strings.ReplaceAll(received("4Xk1ZW2cJi", "127.0.0.1"), "\nFrom: x@shop.example\n\nBuy.\n", "\n")
	for sender, counts := range map[string]bool{
		"news-bounces@lists.ours.example": false, "x@shop.example": true, "SRS0=abc=de=shop.example=x@ours.example": true, "": true,
	} {
		for i := range 5 {
			c, err := m.complain(fmt.Sprint(sender, i), "Return-Path: <"+sender+">\n"+again+post)
			if (err == nil) != counts || err != nil && !strings.Contains(err.Error(), "mailing list") {
				t.Errorf("%s: %+v, %v", sender, c, err)
			}
		}
	}
}

// A provider's report about a local user opens a case and blocks nothing.
func TestFeedbackReportOpensCaseWithoutBlocking(t *testing.T) {
	t.Parallel()
	m := newTestHost(t)
	m.appendLines(time.Now(),
		"postfix/submission/smtpd[7]: 4Xk1ZW2cJh: client=home.example[198.18.0.5], sasl_method=PLAIN, sasl_username=carl@ours.example",
		"postfix/qmgr[8]: 4Xk1ZW2cJh: from=<carl@ours.example>, size=1200, nrcpt=1 (queue active)")
	m.deliver(time.Now(), "4Xk1ZW2222", "198.18.0.6")
	report := func(id, client string) string {
		return "From: fbl@provider.example\nContent-Type: multipart/report; report-type=feedback-report; boundary=b\n\n--b\nContent-Type: message/feedback-report\n\n" +
			"Feedback-Type: abuse\nUser-Agent: x\nVersion: 1\nSource-IP: 127.0.0.1\n\n--b\nContent-Type: message/rfc822\n\n" +
			"Received: from mx1.ours.example (mx1.ours.example [127.0.0.1]) by in.provider.example with ESMTPS id zzz1234567\n" + received(id, client) + "\n--b--\n"
	}
	c, err := m.complain("", report("4Xk1ZW2cJh", "198.18.0.5"))
	if err != nil || c.Login != "carl@ours.example" || c.Blocked || c.Source.IsValid() {
		t.Errorf("%+v, %v", c, err)
	}
	var a control.Accounts
	if err := m.admin.Get(t.Context(), "/v1/accounts", nil, &a); err != nil || len(a.Accounts) != 1 || a.Accounts[0].Login != "carl@ours.example" || a.Accounts[0].Cases[0].Kind != control.CaseComplaint {
		t.Errorf("%+v, %v", a, err)
	}
	for want, text := range map[string]string{"only forwarded by this host": report("4Xk1ZW2222", "198.18.0.6"), "the mail log has no": report("4Xk1ZW3333", "198.18.0.6")} {
		if c, err := m.complain("", text); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %+v, %v", want, c, err)
		}
	}
	// Behind a NAT, the agent may not know the address that a provider sees. Some providers omit Source-IP.
	for _, source := range []string{"Source-IP: 198.18.0.99\n", ""} {
		text := strings.NewReplacer("Source-IP: 127.0.0.1\n", source, "[127.0.0.1]", "[198.18.0.99]").Replace(report("4Xk1ZW2cJh", "198.18.0.5"))
		if c, err := m.complain("", text); err != nil || c.Login != "carl@ours.example" {
			t.Errorf("%q: %+v, %v", source, c, err)
		}
	}
	for _, quote := range []string{"", "> "} {
		text := "Delivered-To: abuse@ours.example\n" + strings.TrimSuffix(received("4Xk1ZW2222", "198.18.0.6"), "Buy.\n") +
			quote + strings.ReplaceAll(received("4Xk1ZW2cJh", "198.18.0.5"), "\n", "\n"+quote)
		if c, err := m.complain("", text); err != nil || c.Login != "carl@ours.example" {
			t.Errorf("inline report quoted with %q: %+v, %v", quote, c, err)
		}
	}
	for _, address := range []string{"198.18.0.5", "198.18.0.6"} {
		if w := m.Why(address); w.Decision.Drop || w.Known != nil && w.Known.Score > 0 {
			t.Errorf("%s", w.Words)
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
	m := newTestHost(t)
	var lines, mails []string
	for i := range n {
		id := fmt.Sprintf("4Xk%07X", i)
		client := fmt.Sprintf("198.18.%d.%d", i>>8, i&255)
		lines = append(lines, "postfix/smtpd[7]: "+id+": client=unknown["+client+"]", "postfix/qmgr[8]: "+id+": from=<x@shop.example>, size=1200, nrcpt=1 (queue active)")
		mails = append(mails, received(id, client))
	}
	m.appendLines(time.Now(), lines...)
	start := time.Now()
	for _, text := range mails {
		if _, err := m.complain("anna", text, "later"); err != nil {
			t.Fatal(err)
		}
	}
	m.await("all complaints are verified", func(s *control.Status) bool {
		k := s.Complaints
		return k != nil && k.Waiting == 0 && k.Counted+k.Refused["too_many"] == uint64(n) && k.Counted == 100 && s.Blocks.Blocks == 0
	})
	t.Log("elapsed:", time.Since(start))
}

// Each rejected complaint gets a reason and is counted in the status.
func TestRejectedComplaintsAreCounted(t *testing.T) {
	t.Parallel()
	m := newTestHost(t)
	mail := m.deliver(time.Now(), "4Xk1ZW2cJh", "198.18.0.1")
	for want, text := range map[string]string{
		"not an email message":           "hello",
		"the mail log has no accepted":   received("4Xk1ZW9999", "198.18.0.1"),
		"message 4Xk1ZW2cJh from 198":    strings.Replace(mail, "198.18.0.1", "198.18.0.2", 1),
		"own users":                      strings.Replace(mail, "with ESMTP", "with ESMTPSA", 1),
		"the mail log only goes back to": strings.Replace(received("4Xk1ZW9999", "198.18.0.1"), time.Now().Format(" 2006 "), time.Now().AddDate(-1, 0, 0).Format(" 2006 "), 1),
	} {
		var apiErr *control.Error
		if c, err := m.complain("anna", text); !errors.As(err, &apiErr) || !strings.Contains(apiErr.Text, want) {
			t.Errorf("%s: %+v, %v", want, c, err)
		}
	}
	var s control.Status
	if err := m.admin.Get(t.Context(), "/v1/status", nil, &s); err != nil || s.Complaints == nil || len(s.Complaints.Refused) != 4 || s.Complaints.Counted != 0 {
		t.Errorf("%+v, %v", s.Complaints, err)
	}
	if err := m.users.Get(t.Context(), "/v1/status", nil, &s); err == nil {
		t.Error("the complaint socket also serves the status")
	}
}

// On a host with thirty users, two complaints block an unknown client, but one does not. A known sender is not blocked.
func TestTwoComplaintsBlockOnSmallHost(t *testing.T) {
	t.Parallel()
	m := newTestHost(t)
	for day := 12; day > 0; day-- {
		at := time.Now().AddDate(0, 0, -day)
		id := fmt.Sprintf("4XkOLD%04d", day)
		m.deliver(at, id, "198.18.9.9")
		for i := range 30 {
			m.appendLines(at, fmt.Sprintf("postfix/lmtp[9]: %s: to=<reader%d@ours.example>, relay=mx1[private/lmtp], delay=1, delays=0/0/0/1, dsn=2.0.0, status=sent (250 2.0.0 Saved)", id, i))
		}
	}
	m.await("the history has been read", func(s *control.Status) bool { return s.Events["recipient"] == 12*30 })
	spam := m.deliver(time.Now(), "4Xk1ZW2cJh", "198.18.0.1")
	newsletter := m.deliver(time.Now(), "4Xk1ZW2cJi", "198.18.9.9")
	for i := range 2 {
		user := fmt.Sprintf("reader%d@ours.example", i)
		if c, err := m.complain(user, spam); err != nil || c.Blocked != (i == 1) {
			t.Errorf("complaint %d: %+v, %v", i+1, c, err)
		}
		if c, err := m.complain(user, newsletter); err != nil || c.Blocked {
			t.Errorf("complaint %d about a known sender: %+v, %v", i+1, c, err)
		}
	}
}

// A spam message yields a report to the abuse contact of its source, whether or not the source is blocked. A message
// that is not in the log yields none.
func TestSpamReportRequiresMessageInLog(t *testing.T) {
	t.Parallel()
	m := newTestHost(t, "report: {from: abuse@ours.example}\nown_domains: [ours.example]\n")
	spam := m.deliver(time.Now(), "4Xk1ZW2cJh", "198.18.0.1") + "To: reader7@ours.example"
	write := func(text string) (r control.AbuseReport, err error) {
		return r, m.admin.Send(t.Context(), http.MethodPost, "/v1/report/spam", url.Values{"to": {"desk@example.com"}}, strings.NewReader(text), &r)
	}
	var r control.AbuseReport
	m.await("the mail is in the log", func(*control.Status) bool {
		r, _ = write(spam)
		return r.Draft != ""
	})
	text := strings.Join(r.Lines, "\n")
	if r.To != "desk@example.com" || r.Earlier != "" || !strings.Contains(text, "198.18.0.1 sent spam") || !strings.Contains(text, "From: x@shop.example") || strings.Contains(text, "ours.example (") {
		t.Errorf("%+v", r)
	}
	for _, none := range []string{received("4XkFORGED1", "198.18.0.2"), received("4Xk1ZW2cJh", "198.18.0.2"), "no mail"} {
		if r, err := write(none); err == nil {
			t.Errorf("%q: %+v", none, r)
		}
	}
}
