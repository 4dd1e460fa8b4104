package proxies

import (
	"fmt"
	"log/slog"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/enforce/sessions"
	"github.com/mxshield/mxshield/agent/internal/health"
	"github.com/mxshield/mxshield/agent/internal/logs/mtaconf"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
	"github.com/mxshield/mxshield/agent/internal/store"
	"github.com/mxshield/mxshield/agent/internal/store/storetest"
)

const (
	peer   = "192.0.2.7"
	client = "203.0.113.9"

	relayed = peer + " proxy that has relayed mail"
	checks  = peer + " its health checks as a proxy"
)

// A fixture is a Tracker whose mail server requires the PROXY protocol on port 25.
type fixture struct {
	*Tracker
	now time.Time
}

func newFixture(state *store.Writer) *fixture {
	log := slog.New(slog.DiscardHandler)
	f := &fixture{now: time.Now(), Tracker: New(Options{
		State: state, Warnings: health.NewWarnings(log), Log: log, OnChange: func() {},
		TrustedNow: func(now time.Time) time.Time { return now },
	})}
	f.update(f.now, func() { f.settings.Listeners = []mtaconf.ProxyListener{{Port: 25}} })
	return f
}

func (f *fixture) wait(d time.Duration) {
	f.now = f.now.Add(d)
	f.observeEnds(nil, f.now)
}

func (f *fixture) log(kind maillog.Kind, source string) {
	f.ObserveEvent(&maillog.Event{Kind: kind, Source: netip.MustParseAddr(source)}, f.now)
}

// end ends a connection in which the server replied the given number of times.
func (f *fixture) end(peer string, port uint16, replies int) {
	local := netip.AddrPortFrom(netip.MustParseAddr("198.51.100.25"), port)
	f.observeEnds([]sessions.Ended{{Local: local, Peer: netip.MustParseAddr(peer), PeerSentData: true, SentSegments: replies}}, f.now)
}

func (f *fixture) relay(peer string) {
	f.log(maillog.Delivered, client)
	f.end(peer, 25, 6)
}

func (f *fixture) healthCheck(peer string) {
	f.log(maillog.Pregreet, peer)
	f.end(peer, 25, 2)
}

func (f *fixture) rules() (list []string) {
	for _, r := range f.Rules() {
		list = append(list, r.Prefix.Addr().String()+" "+r.Rule)
	}
	return list
}

func TestWhichPeersAreExempt(t *testing.T) {
	for _, tt := range []struct {
		name string
		do   func(f *fixture)
		want string
	}{
		{"relays a message", func(f *fixture) { f.relay(peer) }, relayed},
		{"the log lags", func(f *fixture) { f.end(peer, 25, 6); f.wait(5 * time.Second); f.log(maillog.Delivered, client) }, relayed},
		{"relays a login", func(f *fixture) { f.log(maillog.AuthSuccess, client); f.end(peer, 25, 6) }, relayed},
		{"runs a health check", func(f *fixture) { f.healthCheck(peer) }, checks},
		{"runs a health check while another host relays", func(f *fixture) { f.log(maillog.Delivered, client); f.healthCheck(peer) }, checks},
		{"takes over as the standby", func(f *fixture) { f.healthCheck(peer); f.relay(peer) }, relayed},
		{"mistypes a recipient later", func(f *fixture) { f.relay(peer); f.log(maillog.UnknownRecipient, peer); f.end(peer, 25, 6) }, relayed},
		{"checks for weeks after its last message", func(f *fixture) {
			f.relay(peer)
			for range 30 {
				f.wait(24 * time.Hour)
				f.healthCheck(peer)
			}
		}, relayed},
		{"is retired", func(f *fixture) { f.relay(peer); f.wait(retention + time.Hour) }, ""},
		{"delivers to another port", func(f *fixture) { f.log(maillog.Delivered, peer); f.end(peer, 587, 6) }, ""},
		{"sends no header while mail arrives", func(f *fixture) { f.log(maillog.Delivered, client); f.end(peer, 25, 1) }, ""},
		{"attacks under a forged address", func(f *fixture) { f.log(maillog.UnknownRecipient, client); f.end(peer, 25, 20) }, ""},
		{"attacks under its own address while mail arrives", func(f *fixture) {
			f.healthCheck(peer)
			f.log(maillog.UnknownRecipient, peer)
			f.relay(peer)
		}, ""},
		{"the server no longer requires the header", func(f *fixture) {
			f.relay(peer)
			f.update(f.now, func() { f.settings = mtaconf.Proxies{} })
		}, ""},
	} {
		t.Run(tt.name, func(t *testing.T) {
			f := newFixture(storetest.Open(t, t.TempDir()))
			tt.do(f)
			f.wait(time.Second)
			if got := strings.Join(f.rules(), ", "); got != tt.want {
				t.Errorf("the rules are %q, want %q", got, tt.want)
			}
		})
	}
}

func TestPortIsUnfilteredUntilAProxyHasRelayedMail(t *testing.T) {
	f := newFixture(storetest.Open(t, t.TempDir()))
	expect := func(when string, want ...uint16) {
		t.Helper()
		if got := f.UnfilteredPorts(); !slices.Equal(got, want) {
			t.Errorf("%s: the unfiltered ports are %v, want %v", when, got, want)
		}
	}
	f.relay(peer)
	f.wait(minLearningTime - time.Second)
	expect("while a standby proxy may be unknown", 25)
	f.wait(time.Second)
	expect("after the learning time")
	f.wait(retention + time.Hour)
	expect("after the proxy was retired", 25)
	f.healthCheck(peer)
	f.wait(time.Hour)
	expect("after a health check", 25)
}

func TestFurtherPeersCauseAWarningAndDisplaceNoProxy(t *testing.T) {
	f := newFixture(storetest.Open(t, t.TempDir()))
	f.relay(peer)
	for i := range 200 {
		warnings := map[string]string{}
		f.Status(new(control.Status), warnings)
		if got, want := warnings["proxies"] != "", i >= maxProxies; got != want {
			t.Fatalf("with %d further peers: warning = %v, want %v", i, got, want)
		}
		f.relay(fmt.Sprint("198.18.0.", i))
		f.healthCheck(fmt.Sprint("198.18.1.", i))
	}
	if got := f.rules(); len(got) != 2*maxProxies || !slices.Contains(got, relayed) {
		t.Errorf("the rules are %q, want %d including %q", got, 2*maxProxies, relayed)
	}
}

func TestProxiesSurviveARestart(t *testing.T) {
	dir := t.TempDir()
	state := storetest.Open(t, dir)
	newFixture(state).relay(peer)
	if err := state.Commit(); err != nil {
		t.Fatal(err)
	}
	state.Close()
	f := newFixture(storetest.Open(t, dir))
	if got := f.rules(); !slices.Equal(got, []string{relayed}) || len(f.UnfilteredPorts()) > 0 {
		t.Errorf("after a restart, the rules are %q and the unfiltered ports %v, want %q and none", got, f.UnfilteredPorts(), relayed)
	}
}
