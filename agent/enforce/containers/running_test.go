package containers

import (
	"context"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/logs/mtaconf"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

func TestListeningProcessShowsRunningServer(t *testing.T) {
	type process struct{ name, addr string }
	for _, tt := range []struct {
		name      string
		processes []process
		want      string
	}{
		{"Exim", []process{{"exim4", ":25"}}, "[exim]"},
		{"OpenSMTPD", []process{{"smtpd", ":25"}}, "[opensmtpd]"},
		{"Postfix on loopback", []process{{"master", "127.0.0.1:25"}, {"exim", "192.0.2.25:25"}}, "[exim]"},
		{"Postfix for submission", []process{{"master", ":587"}, {"exim", ":25"}}, "[postfix exim]"},
		{"Sendmail and Cyrus", []process{{"master", ":143"}, {"sendmail-mta", ":25"}}, "[sendmail]"},
		{"proxy", []process{{"haproxy", ":25"}, {"exim", ":587"}}, "[]"},
		{"no MX port", []process{{"exim", ":587"}}, "[]"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			host := newTestHost(t)
			for _, p := range tt.processes {
				host.serve(p.name, p.addr)
			}

			tracker, _ := host.find()
			if got := fmt.Sprint(tracker.MTA().Running); got != tt.want {
				t.Errorf("got the running servers %s, want %s", got, tt.want)
			}
		})
	}
}

// A loggingHost has a Tracker whose inspections find no process. It needs a simulated clock.
type loggingHost struct{ *Tracker }

func newLoggingHost() loggingHost {
	h := loggingHost{&Tracker{opts: defaultOptions()}}
	h.listen("socket 1")
	return h
}

// listen replaces the listeners on the MX ports.
func (h loggingHost) listen(fingerprint string) {
	time.Sleep(time.Minute)
	h.setObserved(hostState{mxListeners: fingerprint})
}

// log passes on an event of the given age. It is from a public client unless it has a source.
func (h loggingHost) log(e maillog.Event, age time.Duration) {
	time.Sleep(time.Minute)
	e.Time = time.Now().Add(-age)
	if !e.Source.IsValid() {
		e.Source = netip.MustParseAddr("198.18.0.1")
	}
	h.ObserveEvent(&e, time.Now())
}

func (h loggingHost) receive(server maillog.MTA, age time.Duration) {
	h.log(maillog.Event{MTA: server, Kind: maillog.Delivered}, age)
}

// running polls as Run does, and returns the running servers.
func (h loggingHost) running() string {
	h.update(func(*trackedContainer) bool { return false }, nil)
	return fmt.Sprint(h.MTA().Running)
}

// switchWithinTimestamp replaces Postfix with Exim so quickly that their lines have the same time.
func switchWithinTimestamp(h loggingHost) {
	now := time.Now()
	client := netip.MustParseAddr("198.18.0.1")
	for _, server := range []maillog.MTA{maillog.Postfix, maillog.Exim} {
		h.ObserveEvent(&maillog.Event{MTA: server, Kind: maillog.Delivered, Source: client, Time: now}, now)
	}
	h.listen("socket 2")
}

func TestLogShowsRunningServer(t *testing.T) {
	const now = 0
	for _, tt := range []struct {
		name string
		run  func(h loggingHost)
		want string
	}{
		{"no events", func(loggingHost) {}, "[]"},
		{"old lines of the previous server", func(h loggingHost) {
			h.receive(maillog.Exim, time.Hour)
			h.receive(maillog.Postfix, 2*time.Hour)
		}, "[exim]"},
		{"two servers", func(h loggingHost) {
			h.receive(maillog.Postfix, now)
			h.receive(maillog.Exim, now)
		}, "[postfix exim]"},
		{"restart of the server", func(h loggingHost) {
			h.receive(maillog.Exim, now)
			h.listen("socket 2")
		}, "[exim]"},
		{"switch of servers", func(h loggingHost) {
			h.receive(maillog.Postfix, now)
			h.listen("socket 2")
			h.receive(maillog.Exim, now)
		}, "[exim]"},
		{"switch within one timestamp", switchWithinTimestamp, "[postfix exim]"},
		{"next client after a switch within one timestamp", func(h loggingHost) {
			switchWithinTimestamp(h)
			h.receive(maillog.Exim, now)
		}, "[exim]"},
		{"switch behind a proxy", func(h loggingHost) {
			h.receive(maillog.Postfix, now)
			time.Sleep(maxServerSilence)
			h.receive(maillog.Exim, now)
		}, "[exim]"},
		{"line from the future", func(h loggingHost) {
			h.receive(maillog.Postfix, -1000*time.Hour)
			h.listen("socket 2")
			h.receive(maillog.Exim, now)
		}, "[exim]"},
		{"events of programs that do not serve SMTP", func(h loggingHost) {
			h.receive(maillog.Exim, now)
			h.log(maillog.Event{MTA: maillog.Postfix, Kind: maillog.Delivered, Source: netip.IPv6Loopback()}, now)
			h.log(maillog.Event{MTA: maillog.Postfix, Kind: maillog.OutboundDelivery}, now)
			h.log(maillog.Event{MTA: maillog.Postfix, Kind: maillog.UnknownRecipient, RevokesDelivery: true}, now)
			h.log(maillog.Event{MTA: maillog.Dovecot, Kind: maillog.AuthFailure}, now)
			h.log(maillog.Event{MTA: maillog.Dovecot, Kind: maillog.AuthSuccess, Submission: true}, now)
			h.log(maillog.Event{MTA: maillog.Format, Kind: maillog.AuthFailure}, now)
		}, "[exim]"},
		{"quiet host after a restart of the agent", func(h loggingHost) {
			previous := newLoggingHost()
			previous.receive(maillog.Exim, now)
			previous.running()
			h.RestoreServers(previous.MarshalServers())
		}, "[exim]"},
		{"switch while the agent was stopped", func(h loggingHost) {
			h.RestoreServers([]byte("postfix"))
			h.receive(maillog.Exim, time.Hour)
		}, "[exim]"},
		{"the listening process takes precedence", func(h loggingHost) {
			h.lastReport.HostServers = mtaconf.Servers{maillog.Postfix}
			h.receive(maillog.Exim, now)
		}, "[postfix]"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				h := newLoggingHost()
				tt.run(h)
				if got := h.running(); got != tt.want {
					t.Errorf("got the running servers %s, want %s", got, tt.want)
				}
			})
		})
	}
}

func TestServerStaysKnownWhileItRestarts(t *testing.T) {
	exim := mtaconf.Servers{maillog.Exim}
	tracker := newTracker(defaultOptions())
	for _, listening := range []mtaconf.Servers{exim, nil} {
		tracker.inspectAsRoot = func(context.Context, config.Ports) (Report, []*os.File, error) {
			return Report{HostServers: listening}, nil, nil
		}

		tracker.inspect(t.Context())
		if got := tracker.MTA().Running; !slices.Equal(got, exim) {
			t.Errorf("%v listen: got the running servers %v, want %v", listening, got, exim)
		}
	}
}
