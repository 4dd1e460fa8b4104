package integration_test

import (
	"fmt"
	"net"
	"net/netip"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/daemon/agenttest"
	"github.com/mxshield/mxshield/agent/enforce/datapath"
	"github.com/mxshield/mxshield/agent/parse/maillog"
	"github.com/mxshield/mxshield/bpf"
)

// Three clients are blocked on port 25, and then appear in a log that does not show their port.
func TestWarnsWhenBlockedSourcesKeepGuessing(t *testing.T) {
	guess := maillog.Event{Kind: maillog.UnknownRecipient, MTA: maillog.Exim}
	bounce := maillog.Event{Kind: maillog.UnknownRecipient, MTA: maillog.Exim, RevokesDelivery: true}
	login := maillog.Event{Kind: maillog.AuthFailure, MTA: maillog.Exim}
	connectTo := func(mta maillog.MTA) maillog.Event { return maillog.Event{Kind: maillog.Connect, MTA: mta} }
	connect := connectTo(maillog.Exim)
	postfix := connectTo(maillog.Postfix)

	for _, tt := range []struct {
		name          string
		event         maillog.Event
		after         time.Duration
		isSeen        bool          // the filter has seen a packet of each client, as in a trial
		hasSubmission bool          // the server listens on port 587
		isNamed       bool          // Postfix has logged a connection to a submission service
		extendedAfter time.Duration // when each block is extended to all ports; 0 for never
		want          bool
	}{
		{name: "Exim", event: guess, after: time.Hour, want: true},
		{name: "a delayed rejection", event: guess, after: 30 * time.Second},
		{name: "slow callouts for pipelined recipients", event: guess, after: 10 * time.Minute},
		{name: "the filter works", event: guess, after: time.Hour, isSeen: true},
		{name: "a late bounce", event: bounce, after: time.Hour},
		{name: "a login on an open port", event: login, after: time.Hour},
		{name: "a guess on an open port", event: guess, after: time.Hour, hasSubmission: true},
		{name: "a login that closes its port", event: login, after: time.Hour, extendedAfter: time.Hour},
		{
			name: "a login on a closed port", event: login, after: 2 * time.Hour,
			hasSubmission: true, extendedAfter: time.Hour, want: true,
		},
		{name: "a connection", event: connect, after: time.Minute, want: true},
		{name: "a connection in flight", event: connect},
		{name: "a connection to an open port", event: connect, after: time.Minute, hasSubmission: true},
		{name: "a connection as its port closes", event: connect, after: time.Minute, extendedAfter: time.Minute},
		{name: "OpenSMTPD", event: connectTo(maillog.OpenSMTPD), after: time.Minute, hasSubmission: true},
		{name: "Postfix without syslog_name", event: postfix, after: time.Minute, hasSubmission: true},
		{name: "Postfix without submission", event: postfix, after: time.Minute, want: true},
		{name: "Postfix", event: postfix, after: time.Minute, hasSubmission: true, isNamed: true, want: true},
		{
			name: "a connection to a closed port", event: connect, after: 2 * time.Minute,
			hasSubmission: true, extendedAfter: time.Second, want: true,
		},
	} {
		t.Run(tt.name, func(t *testing.T) {
			s := newStallFixture(t, "veth", bpf.Auto)
			if tt.hasSubmission {
				listener, err := net.Listen("tcp4", ":587")
				if err != nil {
					t.Fatal(err)
				}
				defer listener.Close()
			}

			if tt.isNamed {
				logLine(s.agent, "postfix/submission/smtpd[8]: connect from unknown[198.18.7.7]")
			}

			later := time.Now()
			for i := range byte(3) {
				event := tt.event
				event.Source = netip.AddrFrom4([4]byte{198, 18, i, 9})
				s.blockForGuesses(event.Source, tt.isSeen)
				if tt.extendedAfter > 0 {
					s.blockForLogins(event.Source, time.Now().Add(tt.extendedAfter))
				}

				later = time.Now().Add(tt.after)
				event.Time = later
				s.agent.SelfCheck.ObserveSession(&event, false, later)
			}

			s.agent.SelfCheck.UpdateWarnings(later)
			if got := s.agent.Warnings.All()["blind passed"]; (got != "") != tt.want {
				t.Errorf("the warning is %q; want one: %v", got, tt.want)
			}
		})
	}
}

// blockForGuesses logs a dictionary attack of an IPv4 client. If isSeen is set, the client then sends a SYN to port 25.
func (s *stallFixture) blockForGuesses(client netip.Addr, isSeen bool) {
	s.t.Helper()
	const line = "exim[7]: H=(a.example.net) [%s] F=<a@example.net> rejected RCPT <u%d@example.org>: Unrouteable address"
	for i := range 12 {
		logLine(s.agent, fmt.Sprintf(line, client, i))
	}
	agenttest.Eventually(s.t, "the client is blocked", func() bool { return s.agent.Drops(client.String()) })
	if !isSeen {
		return
	}

	// The frame has an Ethernet header, an IPv4 header and a TCP header.
	frame := make([]byte, 60)
	copy(frame[12:], []byte{0x08, 0x00, 0x45, 0, 0, 40, 0, 0, 0, 0, 64, 6})
	copy(frame[26:], client.AsSlice())
	copy(frame[34:], []byte{0x80, 0, 0, 25})
	agenttest.Eventually(s.t, "the filter counts the packet", func() bool {
		return s.busy(frame) == nil && datapath.DropCount(s.agent.Shield, netip.PrefixFrom(client, 32)) > 0
	})
}

// blockForLogins blocks an IPv4 client on all ports at the given time, as brute force does.
func (s *stallFixture) blockForLogins(client netip.Addr, at time.Time) {
	s.t.Helper()
	_, err := s.agent.Table.Apply(block.Entry{
		Prefix: netip.PrefixFrom(client, 32),
		Kind:   block.Block,
		Cause:  block.AuthBrute,
		Scope:  block.ScopeAll,
		Until:  at.Add(24 * time.Hour),
	}, at)
	if err != nil {
		s.t.Fatal(err)
	}
}
