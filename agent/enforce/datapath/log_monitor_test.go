package datapath

import (
	"net/netip"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/parse/maillog"
)

func TestMailboxPortsAreWatchedAgainWhenTheirLogStops(t *testing.T) {
	var m logMonitor
	for _, step := range []struct {
		events uint64
		after  time.Duration
		want   bool
	}{
		{0, 0, true},
		{1, 0, false},
		{1, time.Minute, false},
		{1, mailboxPause, true},
		{2, time.Hour, false},
	} {
		if got := m.recordMailboxLines(step.events, t0.Add(step.after)); got != step.want {
			t.Errorf("with %d events after %v, needsScan = %t, want %t", step.events, step.after, got, step.want)
		}
	}
}

func TestMailboxSessionsAreExpectedUnlessTheirServerOmitsThem(t *testing.T) {
	const (
		postfix = maillog.CoversMail | maillog.CoversSMTP
		dovecot = maillog.CoversMail | maillog.CoversMailboxes
		maddy   = postfix | maillog.OmitsMailboxes
	)
	for _, tt := range []struct {
		name        string
		lines       []maillog.Coverage
		wantLogins  bool // IMAP sessions without a line raise the warning about logins
		wantStopped bool // they count as a sign that the logs have stopped
	}{
		{"no line", nil, true, true},
		{"Postfix", []maillog.Coverage{postfix}, true, false},
		{"Postfix and Dovecot", []maillog.Coverage{dovecot, postfix}, true, true},
		{"maddy", []maillog.Coverage{maddy, 0}, false, false},
		{"maddy, before a restart", []maillog.Coverage{maillog.OmitsMailboxes}, false, false},
		{"maddy and Dovecot", []maillog.Coverage{dovecot, maddy}, true, true},
	} {
		m := logMonitor{opts: &Options{IsResponding: func(netip.Addr) bool { return false }}}
		for _, coverage := range tt.lines {
			m.observeLines(coverage)
		}

		if got := m.summary.expectsMailboxLines(); got != tt.wantLogins {
			t.Errorf("%s: expectsMailboxLines() = %t, want %t", tt.name, got, tt.wantLogins)
		}
		_, other := m.groupConnections([]clientConn{{connID: connID{port: 993}}}, t0, &m.summary)
		if got := len(other) > 0; got != tt.wantStopped {
			t.Errorf("%s: an IMAP connection is watched: %t, want %t", tt.name, got, tt.wantStopped)
		}
	}
}
