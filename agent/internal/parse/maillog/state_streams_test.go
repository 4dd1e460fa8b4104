package maillog

import (
	"bytes"
	"fmt"
	"net/netip"
	"testing"
	"time"
)

// feedLog parses the lines as part of the named log and returns the total event count for each kind.
func feedLog(t *testing.T, p *Parser, name string, lines ...string) (sum map[Kind]int) {
	t.Helper()
	sum = map[Kind]int{}
	p.SwitchLog(name, Auto)
	var e Event
	for _, l := range lines {
		if p.Parse([]byte(l), corpusRef, &e) {
			sum[e.Kind] += e.Count
		}
	}
	return sum
}

const (
	failedSMTPD   = "Mar  2 10:00:01 mx postfix/submission/smtpd[7]: warning: unknown[192.0.2.1]: SASL LOGIN authentication failed: UGFzc3dvcmQ6, sasl_username=user@example.org"
	failedAuth    = "Mar 02 10:00:01 auth: Info: passwd-file(user@example.org,192.0.2.1): Password mismatch"
	failedQuit    = "Mar  2 10:00:02 mx postfix/submission/smtpd[7]: disconnect from unknown[192.0.2.1] ehlo=1 auth=0/1 quit=1 commands=2/3"
	eximUnknown   = "2026-03-02 10:00:01 H=(h) [192.0.2.1]:4711 F=<a@example.net> rejected RCPT <b@example.org>: Unrouteable address"
	postfixReject = "Mar  2 10:00:01 mx postfix/smtpd[7]: NOQUEUE: reject: RCPT from unknown[192.0.2.1]: 550 5.1.1 <a@example.org>: Recipient address rejected: User unknown in local recipient table; from=<b@example.net> to=<a@example.org> proto=ESMTP helo=<h>"
	repeated4     = "Mar  2 10:00:05 mx last message repeated 4 times"
)

// TestFailedLoginInTwoLogsCountsOnce reads the Postfix and Dovecot lines of one failure in several orders, with and
// without restarts.
func TestFailedLoginInTwoLogsCountsOnce(t *testing.T) {
	type part struct{ log, line string }
	parts := []part{{"mail.log", failedSMTPD}, {"dovecot.log", failedAuth}, {"mail.log", failedQuit}}
	for _, order := range [][]int{{0, 1, 2}, {1, 0, 2}, {0, 2, 1}} {
		for _, restart := range []bool{false, true} {
			p := New(Options{Seed: 7, MultipleLogs: true})
			n := 0
			for _, i := range order {
				n += feedLog(t, p, parts[i].log, parts[i].line)[AuthFailure]
				if restart {
					b := p.MarshalState()
					p = New(Options{Seed: 7, MultipleLogs: true})
					if err := p.RestoreState(b); err != nil {
						t.Fatal(err)
					}
				}
			}
			if n != 1 {
				t.Errorf("order %v, restarts %v: counted %d times", order, restart, n)
			}
		}
	}
}

func TestRepeatNoticeAppliesToPreviousLineOfSameLog(t *testing.T) {
	p := New(Options{Seed: 7})
	feedLog(t, p, "a", postfixReject)
	if n := feedLog(t, p, "b", repeated4); len(n) != 0 {
		t.Errorf("repeat notice in another log yielded %v", n)
	}
	b := p.MarshalState()
	if n := feedLog(t, p, "a", repeated4)[UnknownRecipient]; n != 4 {
		t.Errorf("repeat notice in the same log counted %d, want 4", n)
	}
	q := New(Options{Seed: 7})
	if err := q.RestoreState(b); err != nil {
		t.Fatal(err)
	}
	if n := feedLog(t, q, "b", repeated4); len(n) != 0 {
		t.Errorf("after a restart, repeat notice in another log yielded %v", n)
	}
	if n := feedLog(t, q, "a", repeated4)[UnknownRecipient]; n != 4 {
		t.Errorf("after a restart, repeat notice in the same log counted %d, want 4", n)
	}
}

// TestEximRejectionInMainAndRejectLogCountsOnce also checks that a rejection logged n times in each file counts n
// times.
func TestEximRejectionInMainAndRejectLogCountsOnce(t *testing.T) {
	for _, n := range []int{1, 2, 40} {
		p := New(Options{Seed: 7, MultipleLogs: true})
		sum := 0
		for range n {
			sum += feedLog(t, p, "mainlog", eximUnknown)[UnknownRecipient]
		}
		b := p.MarshalState()
		p = New(Options{Seed: 7, MultipleLogs: true})
		if err := p.RestoreState(b); err != nil {
			t.Fatal(err)
		}
		for range n {
			sum += feedLog(t, p, "rejectlog", eximUnknown)[UnknownRecipient]
		}
		if sum != n {
			t.Errorf("%d rejections in both logs were counted as %d", n, sum)
		}
		if more := feedLog(t, p, "rejectlog", eximUnknown)[UnknownRecipient]; more != 1 {
			t.Errorf("a rejection only in the reject log was counted as %d, want 1", more)
		}
	}
	// Read one log far ahead of the other, as happens during the backfill at start-up.
	p := New(Options{Seed: 7, MultipleLogs: true})
	sum := 0
	var lines []string
	for i := range 30_000 {
		at := time.Date(2026, 3, 2, 8, 0, i/10, 0, time.UTC)
		lines = append(lines, fmt.Sprintf("%s H=(h) [198.18.%d.%d]:4711 F=<a@example.net> rejected RCPT <b%d@example.org>: Unrouteable address", at.Format(time.DateTime), i%50, i%201, i))
	}
	sum += feedLog(t, p, "mainlog", lines...)[UnknownRecipient]
	sum += feedLog(t, p, "rejectlog", lines...)[UnknownRecipient]
	if sum != len(lines) {
		t.Errorf("%d rejections were counted as %d", len(lines), sum)
	}
}

func TestLogStreamTableIsBounded(t *testing.T) {
	p := New(Options{Seed: 7})
	for i := range 3 * maxStreams {
		feedLog(t, p, fmt.Sprint(i), postfixReject)
	}
	if len(p.streams.byName) > maxStreams {
		t.Errorf("%d logs remembered", len(p.streams.byName))
	}
}

// FuzzState fuzzes the lists that follow the table entries in the saved state. Any accepted input must re-encode
// stably.
func FuzzState(f *testing.F) {
	p := New(Options{MultipleLogs: true})
	empty := stateLists(p)
	f.Add(empty)
	var e Event
	for _, name := range []string{"mail.log", "dovecot.log"} {
		p.SwitchLog(name, Auto)
		for _, l := range []string{failedSMTPD, failedAuth, postfixReject, "Mar  2 10:00:01 mx exim[9]: H=(h) [192.0.2.1]:4711 F=<a@example.net> rejected RCPT <b@example.org>: Unrouteable address"} {
			p.Parse([]byte(l), corpusRef, &e)
		}
	}
	if b := stateLists(p); len(b) < len(empty)+loginRecordSize+duplicateRecordSize+2*streamRecordSize {
		f.Fatalf("%d bytes", len(b))
	} else {
		f.Add(b)
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		s, ok := readState(b)
		if !ok {
			return
		}
		p := New(Options{})
		p.applyState(&s)
		one := stateLists(p)
		if s, ok = readState(one); !ok {
			t.Fatal("readState rejected the output of appendState")
		}
		q := New(Options{})
		q.applyState(&s)
		if two := stateLists(q); !bytes.Equal(one, two) {
			t.Errorf("%x, then %x", one, two)
		}
		for _, st := range q.streams.byName {
			if st.lastEvent.Source == (netip.Addr{}) || st.lastEvent.Source.Is4In6() {
				t.Errorf("source %v", st.lastEvent.Source)
			}
		}
	})
}

// stateLists returns the lists that follow the table entries in the saved state of p.
func stateLists(p *Parser) []byte {
	state := p.MarshalState()
	entries := int(le.Uint32(state[stateHeaderSize-4:]))
	return state[stateHeaderSize+entries*stateEntrySize:]
}
