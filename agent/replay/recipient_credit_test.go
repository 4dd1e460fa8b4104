package replay

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/detect/allowance"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

const queueClient = "192.0.2.40"

// A loggedMessage describes one message. The mail store bounces the accepted recipients that begin with "gone".
type loggedMessage struct {
	at, delay          time.Duration // of its arrival, and from then to its results
	isDeferred         bool
	accepted, rejected []string
}

// queueFormats has the lines of each server. Words in capitals after a $ are variables.
var queueFormats = map[maillog.MTA]struct{ id, rejected, arrival, deferred, sent, bounced, removed string }{
	maillog.Postfix: {
		id: "4F%06d",
		rejected: "postfix/smtpd[1]: $ID: reject: RCPT from unknown[$IP]: 550 5.1.1 <$TO>: Recipient address rejected: " +
			"User unknown in virtual mailbox table; from=<a@example.net> to=<$TO> proto=ESMTP helo=<h>",
		arrival: "postfix/smtpd[1]: $ID: client=unknown[$IP]\n" +
			"postfix/qmgr[2]: $ID: from=<a@example.net>, size=9, nrcpt=$N (queue active)",
		deferred: "postfix/lmtp[3]: $ID: to=<$TO>, relay=none, dsn=4.4.1, status=deferred (down)",
		sent:     "postfix/virtual[3]: $ID: to=<$TO>, relay=virtual, status=sent (ok)",
		bounced:  `postfix/virtual[3]: $ID: to=<$TO>, relay=virtual, status=bounced (unknown user: "x")`,
		removed:  "postfix/qmgr[2]: $ID: removed",
	},
	maillog.Exim: {
		id:       "1vAAAA-%06d-AA",
		rejected: "exim[1]: H=(h) [$IP] F=<a@example.net> rejected RCPT <$TO>: Unrouteable address",
		arrival:  "exim[1]: $ID <= a@example.net H=(h) [$IP] P=esmtp S=9 for $ALL",
		deferred: "exim[1]: $ID == $TO R=store T=smtp defer (111): Connection refused",
		sent:     "exim[1]: $ID => $TO R=store T=smtp H=store [10.0.0.5]",
		bounced: "exim[1]: $ID ** $TO R=store T=smtp H=store [10.0.0.5]: " +
			"SMTP error from remote mail server after RCPT TO:<$TO>: 550 5.1.1 User unknown",
		removed: "exim[1]: $ID Completed",
	},
	maillog.Sendmail: {
		id:       "622A1abC%06d",
		rejected: "sm-mta[1]: $ID: <$TO>... User unknown",
		arrival:  "sm-mta[1]: $ID: from=<a@example.net>, size=9, class=0, nrcpts=$N, msgid=<1@h>, relay=[$IP]",
		deferred: "sm-mta[1]: $ID: to=<$TO>, mailer=esmtp, dsn=4.0.0, stat=Deferred: Connection refused",
		sent:     "sm-mta[1]: $ID: to=<$TO>, mailer=esmtp, dsn=2.0.0, stat=Sent",
	},
}

// A queueLog builds the log of a server.
type queueLog struct {
	mta   maillog.MTA
	lines []string
	count int // of names
}

// names returns n new addresses.
func (l *queueLog) names(prefix string, n int) (list []string) {
	for range n {
		l.count++
		list = append(list, fmt.Sprintf("%s%d@example.org", prefix, l.count))
	}
	return list
}

func (l *queueLog) add(client string, m loggedMessage) {
	f := queueFormats[l.mta]
	variables := strings.NewReplacer("$ID", fmt.Sprintf(f.id, len(l.lines)), "$IP", client,
		"$N", fmt.Sprint(len(m.accepted)), "$ALL", strings.Join(m.accepted, " "))
	write := func(at time.Duration, format, to string) {
		stamp := time.Date(2026, 3, 2, 0, 0, 0, 0, time.UTC).Add(at).Format(time.RFC3339)
		for line := range strings.Lines(strings.ReplaceAll(variables.Replace(format), "$TO", to)) {
			l.lines = append(l.lines, stamp+" mx "+strings.TrimSpace(line))
		}
	}

	for _, to := range m.rejected {
		write(m.at, f.rejected, to)
	}
	write(m.at, f.arrival, "")

	if l.mta == maillog.Sendmail {
		m.accepted = []string{strings.Join(m.accepted, ">,<")}
	}
	for _, to := range m.accepted {
		if m.isDeferred {
			write(m.at, f.deferred, to)
		}
		if strings.HasPrefix(to, "gone") {
			write(m.at+m.delay, f.bounced, to)
		} else {
			write(m.at+m.delay, f.sent, to)
		}
	}
	write(m.at+m.delay, f.removed, "")
}

func (l *queueLog) sorted() []string {
	const stampLen = len("2026-03-02T00:00:00Z")
	slices.SortStableFunc(l.lines, func(a, b string) int { return strings.Compare(a[:stampLen], b[:stampLen]) })
	return l.lines
}

// wantVerdict checks whether replay reports the client. As the only sender, it may be exempt from the block.
func (l *queueLog) wantVerdict(t *testing.T, name string, want bool) {
	t.Helper()
	result := runReplay(t, "--no-dns", writeTempFile(t, "mail.log", joinLines(l.sorted())))
	result.wantExit(t, 0)
	if got := strings.Contains(result.stdout, queueClient); got != want {
		t.Errorf("%s, %s: the client reaches the threshold: %t, want %t", l.mta, name, got, want)
	}
}

func TestWaitingRecipientsOffsetUnknownOnes(t *testing.T) {
	for mta := range queueFormats {
		for prefix, want := range map[string]bool{"staff": false, "info+": true, "info-": true} {
			for _, delay := range []time.Duration{0, 5 * time.Second, time.Hour} {
				l := queueLog{mta: mta}
				for i := range 10 {
					l.add(queueClient, loggedMessage{
						at:         time.Duration(i) * time.Second,
						delay:      delay,
						isDeferred: delay == time.Hour,
						accepted:   l.names(prefix, 20),
						rejected:   l.names("gone", 9),
					})
				}
				l.wantVerdict(t, fmt.Sprintf("%sN after %s", prefix, delay), want)
			}
		}
	}
}

func TestSendmailRejectionsCountAfterDeliveries(t *testing.T) {
	l := queueLog{mta: maillog.Sendmail}
	l.add(queueClient, loggedMessage{accepted: l.names("staff", 30), rejected: l.names("gone", 30)})
	l.wantVerdict(t, "30 valid and 30 unknown recipients", false)
}

func TestHyphenatedMailboxCountsIfAnotherNetworkUsesIt(t *testing.T) {
	for mta := range queueFormats {
		for earlier, want := range map[string]bool{
			"198.51.100.1":                false,
			queueClient + " 198.51.100.1": false,
			queueClient:                   true,
			"192.0.2.41":                  true,
		} {
			l := queueLog{mta: mta}
			teams := l.names("team-", 40)
			for client := range strings.FieldsSeq(earlier) {
				for _, to := range teams {
					l.add(client, loggedMessage{accepted: []string{to}})
				}
			}

			for _, to := range teams {
				l.add(queueClient, loggedMessage{at: time.Hour, accepted: []string{to}, rejected: l.names("gone", 1)})
			}
			l.wantVerdict(t, "earlier mail from "+earlier, want)
		}
	}
}

func TestStoreOutageDoesNotChangeVerdict(t *testing.T) {
	const outageStart = 6 * time.Hour
	for _, mta := range []maillog.MTA{maillog.Postfix, maillog.Exim} {
		for _, outage := range []time.Duration{0, time.Hour, 8 * time.Hour, 16 * time.Hour} {
			for name, tt := range map[string]struct {
				from, until, pause time.Duration
				want               bool
			}{
				"three an hour": {0, outageStart + outage + time.Hour, 20 * time.Minute, false},
				"four an hour":  {0, outageStart + outage + time.Hour, 15 * time.Minute, false},
				"15 at once":    {outageStart, outageStart + 15*time.Second, time.Second, true},
				"one a minute":  {outageStart, outageStart + time.Hour, time.Minute, true},
			} {
				l := queueLog{mta: mta}
				for at := tt.from; at < tt.until; at += tt.pause {
					m := loggedMessage{at: at, accepted: l.names("gone", 1)}
					if left := outageStart + outage - at; at >= outageStart && left > 0 {
						m.isDeferred = true
						m.delay = left + time.Duration(l.count*37%60)*time.Second // in another order
					}
					l.add(queueClient, m)
				}
				l.wantVerdict(t, fmt.Sprintf("%s, outage of %s", name, outage), tt.want)
			}
		}
	}
}

func TestEachValidRecipientIsOneHit(t *testing.T) {
	for mta, f := range queueFormats {
		l := queueLog{mta: mta}
		var want int16
		for i := range 36 {
			m := loggedMessage{delay: time.Minute, isDeferred: i%2 == 0, accepted: l.names("staff", i%3)}
			want += int16(len(m.accepted))
			if f.bounced != "" {
				m.accepted = append(m.accepted, l.names("gone", i/12)...)
			}
			if len(m.accepted) > 0 {
				l.add(queueClient, m)
			}
		}

		var ledger allowance.Ledger
		var hits, pending int16
		p := maillog.New(maillog.Options{Recipients: true, HoldEvents: true})
		for _, line := range l.sorted() {
			var e maillog.Event
			p.Parse([]byte(line), manualStart, &e)
			for more := true; more; more = p.ReleaseAt(time.Time{}, &e) != nil {
				pending += e.Pending
				if e.Kind == maillog.Delivered || e.Kind == maillog.Recipient || e.RevokesDelivery || e.Pending != 0 {
					hits += ledger.CountHits(&e)
				}
			}
		}
		if hits != want || pending != 0 {
			t.Errorf("%s: got %d hits and %d pending recipients, want %d and 0", mta, hits, pending, want)
		}
	}
}
