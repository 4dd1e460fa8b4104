package proxies

import (
	"fmt"
	"log/slog"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/config"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/detect/history"
	"github.com/mxshield/mxshield/agent/detect/score"
	"github.com/mxshield/mxshield/agent/enforce/sessions"
	"github.com/mxshield/mxshield/agent/health"
	"github.com/mxshield/mxshield/agent/logs/mtaconf"
	"github.com/mxshield/mxshield/agent/parse/maillog"
	"github.com/mxshield/mxshield/agent/store"
	"github.com/mxshield/mxshield/agent/store/storetest"
	_ "github.com/mxshield/mxshield/scripts/testenv/hermetic"
)

const (
	peer   = "192.0.2.7"   // the host that connects, and may be a proxy
	client = "203.0.113.9" // the address in its PROXY header

	proxyListener  = "198.51.100.99:25"
	directListener = "198.51.100.21:25"

	allowPeer = "`allow: [" + peer + "]`" // the advice in a warning

	// These are the rules that exempt the peer.
	relayed = peer + " proxy that has relayed mail"
	checks  = peer + " its health checks as a proxy"
)

// These are the numbers of replies that the server sends in a connection. A message takes at least four.
const (
	oneReply       = 1
	checkReplies   = 2
	messageReplies = 6
	attackReplies  = 20
)

// A fixture is a Tracker whose mail server requires the PROXY protocol on proxyListener, and not on directListener.
type fixture struct {
	*Tracker
	t     *testing.T
	now   time.Time
	allow []block.Never
}

func newFixture(t *testing.T, state *store.Writer) *fixture {
	log := slog.New(slog.DiscardHandler)
	f := &fixture{t: t, now: time.Now()}
	f.Tracker = New(Options{
		Ports:      config.Default().Ports,
		Block:      config.DefaultBlock(),
		Table:      block.New(block.Options{Origin: "mx1"}),
		History:    history.New(score.DefaultConfig()),
		State:      state,
		Warnings:   health.NewWarnings(log),
		Log:        log,
		TrustedNow: func(now time.Time) time.Time { return now },
		OnChange:   func() {},
	})
	f.listenOn(proxyListener)
	return f
}

func (f *fixture) listenOn(listener string) {
	l := netip.MustParseAddrPort(listener)
	f.update(f.now, func() { f.settings.Listeners = []mtaconf.ProxyListener{{Addr: l.Addr(), Port: l.Port()}} })
}

// installRules does what the agent does some time after OnChange.
func (f *fixture) installRules() {
	if err := f.opts.Table.SetNever(slices.Concat(f.allow, f.Rules()), f.now); err != nil {
		f.t.Fatal(err)
	}
}

func (f *fixture) allowlist(addr string) {
	entry := block.Never{Prefix: netip.MustParsePrefix(addr + "/32"), Rule: "allowlist entry", Config: true}
	f.allow = append(f.allow, entry)
	f.installRules()
}

func (f *fixture) block(prefix string, cause block.Cause) error {
	e := block.Entry{
		Prefix: netip.MustParsePrefix(prefix),
		Kind:   block.Block,
		Cause:  cause,
		Scope:  block.ScopeAll,
		Until:  f.now.Add(time.Hour),
	}
	_, err := f.opts.Table.Apply(e, f.now)
	return err
}

func (f *fixture) mustBlock(prefix string, cause block.Cause) {
	f.t.Helper()
	if err := f.block(prefix, cause); err != nil {
		f.t.Fatalf("block %s: %v", prefix, err)
	}
}

func (f *fixture) warnings() map[string]string {
	warnings := map[string]string{}
	f.statusAt(f.now, new(control.Status), warnings)
	return warnings
}

// wantStatus checks the unfiltered listeners, and that the warnings contain the text. An empty text stands for none.
func (f *fixture) wantStatus(when, unfiltered, warning string) {
	f.t.Helper()
	if got := f.Unfiltered().String(); got != unfiltered {
		f.t.Errorf("%s: the unfiltered listeners are %q, want %q", when, got, unfiltered)
	}

	got := strings.Join(slices.Collect(maps.Values(f.warnings())), "\n")
	if warning == "" && got != "" {
		f.t.Errorf("%s: the warnings are %q, want none", when, got)
	}
	if !strings.Contains(got, warning) {
		f.t.Errorf("%s: the warnings are %q, want %q in them", when, got, warning)
	}
}

func (f *fixture) wait(d time.Duration) {
	f.now = f.now.Add(d)
	f.observeEnds(nil, f.now)
	f.installRules()
}

// log passes a log event about source to the Tracker.
func (f *fixture) log(kind maillog.Kind, source string) {
	e := &maillog.Event{Kind: kind, Source: netip.MustParseAddr(source), Count: 1, User: 1}
	if f.ObserveEvent(e, f.now) {
		f.installRules()
	}
	f.opts.History.Senders.Observe(e, f.now)
}

func (f *fixture) guessRecipients(source string, n int) {
	for range n {
		f.log(maillog.UnknownRecipient, source)
	}
}

// endConnection ends a connection in which the server replied the given number of times.
func (f *fixture) endConnection(peer, listener string, replies int) {
	c := sessions.Ended{
		Local:        netip.MustParseAddrPort(listener),
		Peer:         netip.MustParseAddr(peer),
		PeerSentData: true,
		SentSegments: replies,
	}
	f.observeEnds([]sessions.Ended{c}, f.now)
}

func (f *fixture) connectDirectly(peer string, times int) {
	for range times {
		f.endConnection(peer, directListener, checkReplies)
	}
}

// relay makes peer forward a message, which the server logs under the client's address.
func (f *fixture) relay(peer string) {
	f.log(maillog.Delivered, client)
	f.endConnection(peer, proxyListener, messageReplies)
}

// healthCheck makes peer check the listener. The server logs that under the peer's own address.
func (f *fixture) healthCheck(peer string) {
	f.log(maillog.Pregreet, peer)
	f.endConnection(peer, proxyListener, checkReplies)
}

func (f *fixture) rules() (list []string) {
	for _, r := range f.Rules() {
		list = append(list, r.Prefix.Addr().String()+" "+r.Rule)
	}
	return list
}

// A host that connects to the PROXY listener is exempt from blocks if the log shows that it relays mail or runs health
// checks. It loses the exemption after maxMisuse offences under its own address.
func TestWhichPeersAreExempt(t *testing.T) {
	for _, tt := range []struct {
		name string
		do   func(f *fixture)
		want string // the rule that exempts the peer; empty for none
	}{
		{"relays a message", func(f *fixture) { f.relay(peer) }, relayed},
		{"the log lags", func(f *fixture) {
			f.endConnection(peer, proxyListener, messageReplies)
			f.wait(5 * time.Second)
			f.log(maillog.Delivered, client)
		}, relayed},
		{"relays a login", func(f *fixture) {
			f.log(maillog.AuthSuccess, client)
			f.endConnection(peer, proxyListener, messageReplies)
		}, relayed},
		{"runs a health check", func(f *fixture) { f.healthCheck(peer) }, checks},
		{"runs a health check while another host relays", func(f *fixture) {
			f.log(maillog.Delivered, client)
			f.healthCheck(peer)
		}, checks},
		{"takes over as the standby", func(f *fixture) {
			f.healthCheck(peer)
			f.relay(peer)
		}, relayed},
		{"mistypes a recipient later", func(f *fixture) {
			f.relay(peer)
			f.log(maillog.UnknownRecipient, peer)
			f.endConnection(peer, proxyListener, messageReplies)
		}, relayed},
		{"checks for weeks after its last message", func(f *fixture) {
			f.relay(peer)
			for range 30 {
				f.wait(24 * time.Hour)
				f.healthCheck(peer)
			}
		}, relayed},
		{"is retired", func(f *fixture) {
			f.relay(peer)
			f.wait(retention + time.Hour)
		}, ""},
		{"delivers to another port", func(f *fixture) {
			f.log(maillog.Delivered, peer)
			f.endConnection(peer, "198.51.100.99:587", messageReplies)
		}, ""},
		{"sends no header while mail arrives", func(f *fixture) {
			f.log(maillog.Delivered, client)
			f.endConnection(peer, proxyListener, oneReply)
		}, ""},
		{"attacks under a forged address", func(f *fixture) {
			f.log(maillog.UnknownRecipient, client)
			f.endConnection(peer, proxyListener, attackReplies)
		}, ""},
		{"attacks under its own address while mail arrives", func(f *fixture) {
			f.log(maillog.UnknownRecipient, peer)
			f.relay(peer)
		}, ""},
		{"delivers to another address", func(f *fixture) {
			f.log(maillog.Delivered, client)
			f.endConnection(peer, directListener, messageReplies)
		}, ""},
		{"delivers only its own message", func(f *fixture) {
			f.log(maillog.Delivered, peer)
			f.endConnection(peer, proxyListener, messageReplies)
		}, checks},
		{"scans both listeners", func(f *fixture) {
			f.endConnection(peer, proxyListener, oneReply)
			f.connectDirectly(peer, 1)
			f.log(maillog.Connect, peer)
		}, ""},
		{"uses both listeners while mail arrives", func(f *fixture) {
			f.connectDirectly(peer, 1)
			f.relay(peer)
		}, ""},
		{"uses the direct listener after a health check", func(f *fixture) {
			f.healthCheck(peer)
			f.connectDirectly(peer, maxMisuse)
		}, ""},
		{"uses the direct listener after a message", func(f *fixture) {
			f.relay(peer)
			f.connectDirectly(peer, maxMisuse)
		}, relayed},
		{"attacks after a health check", func(f *fixture) {
			f.healthCheck(peer)
			f.wait(time.Minute)
			f.guessRecipients(peer, maxMisuse)
		}, ""},
		{"attacks after a message", func(f *fixture) {
			f.relay(peer)
			f.guessRecipients(peer, maxMisuse)
		}, ""},
		{"mistypes a recipient every ten minutes", func(f *fixture) {
			f.relay(peer)
			for range 10 * maxMisuse {
				f.wait(10 * time.Minute)
				f.guessRecipients(peer, 1)
			}
		}, relayed},
		{"also forwards users and attackers without the header", func(f *fixture) {
			f.log(maillog.AuthSuccess, peer)
			f.relay(peer)
			f.guessRecipients(peer, 10*maxMisuse)
		}, relayed},
		{"is blocked manually", func(f *fixture) {
			f.mustBlock(peer+"/32", block.Manual)
			f.relay(peer)
		}, ""},
		{"is blocked for brute force", func(f *fixture) {
			f.mustBlock(peer+"/32", block.AuthBrute)
			f.healthCheck(peer)
		}, ""},
		{"is blocked for its health checks", func(f *fixture) {
			f.mustBlock(peer+"/32", block.ProtocolAbuse)
			f.healthCheck(peer)
		}, checks},
		{"is in a blocked network", func(f *fixture) {
			f.mustBlock("192.0.2.0/24", block.Manual)
			f.relay(peer)
		}, relayed},
		{"the server no longer requires the header", func(f *fixture) {
			f.relay(peer)
			f.update(f.now, func() { f.settings = mtaconf.Proxies{} })
		}, ""},
	} {
		t.Run(tt.name, func(t *testing.T) {
			f := newFixture(t, storetest.Open(t, t.TempDir()))
			tt.do(f)
			f.wait(time.Second)

			if got := strings.Join(f.rules(), ", "); got != tt.want {
				t.Errorf("the rules are %q, want %q", got, tt.want)
			}
		})
	}
}

func TestListenerIsUnfilteredUntilAProxyHasRelayedMail(t *testing.T) {
	f := newFixture(t, storetest.Open(t, t.TempDir()))
	f.relay(peer)
	f.wait(minLearningTime - time.Second)
	f.wantStatus("while a standby proxy may be unknown", proxyListener, "")
	f.wait(time.Second)
	f.wantStatus("after the learning time", "", "")

	f.wait(retention + time.Hour)
	f.wantStatus("after the proxy was retired", proxyListener, "")
	f.wait(minLearningTime)
	f.wantStatus("without a proxy", proxyListener, "`allow: [ADDRESS]`")
	f.healthCheck(peer)
	f.wantStatus("after a health check", proxyListener, allowPeer)

	f.wait(time.Minute)
	f.allowlist(peer)
	f.wait(time.Second)
	f.wantStatus("with the allow line", "", "")
}

func TestConnectionOfAnAllowlistedHostEndsTheLearning(t *testing.T) {
	dir := t.TempDir()
	state := storetest.Open(t, dir)
	f := newFixture(t, state)
	f.allow = []block.Never{{Prefix: netip.MustParsePrefix("198.51.100.21/32"), Rule: "own address", Own: true}}
	f.allowlist(peer)

	f.endConnection("198.51.100.21", proxyListener, oneReply)
	f.wait(minLearningTime)
	f.wantStatus("after a connection from this host", proxyListener, "allow")

	f.endConnection(peer, proxyListener, oneReply)
	f.wantStatus("after a connection from the allowlisted host", "", "")
	restart(t, state, dir).wantStatus("after a restart", "", "")
}

func TestListenerOnAnUnprotectedPortRaisesNoWarning(t *testing.T) {
	f := newFixture(t, storetest.Open(t, t.TempDir()))
	f.listenOn("198.51.100.99:10025")
	f.wait(time.Hour)
	f.wantStatus("on port 10025", "", "")
}

func TestUnresolvedListenerRaisesAWarningAndKeepsTheProxies(t *testing.T) {
	f := newFixture(t, storetest.Open(t, t.TempDir()))
	f.relay(peer)
	f.update(f.now, func() { f.settings = mtaconf.Proxies{Unresolved: []string{"mx.example.org:25"}} })
	f.wait(time.Hour)

	f.wantStatus("without the addresses", "", "mx.example.org:25")
	if got := f.rules(); !slices.Equal(got, []string{relayed}) {
		t.Errorf("the rules are %q, want %q", got, relayed)
	}
}

func TestAttackerLosesTheExemptionBeforeTheNextLineIsScored(t *testing.T) {
	for name, qualify := range map[string]func(*fixture, string){
		"health check": (*fixture).healthCheck,
		"message":      (*fixture).relay,
	} {
		f := newFixture(t, storetest.Open(t, t.TempDir()))
		qualify(f, peer)
		f.installRules()

		f.guessRecipients(peer, maxMisuse-1)
		err := f.block(peer+"/32", block.Dictionary)
		if err == nil {
			t.Errorf("after a %s and a few offences, the block succeeded, want an exemption", name)
		}

		f.guessRecipients(peer, 1)
		if err := f.block(peer+"/32", block.Dictionary); err != nil {
			t.Errorf("after a %s and an attack: %v, want a block", name, err)
		}
	}
}

func TestSuspendedProxyReachesItsListenerUntilTheOperatorDecides(t *testing.T) {
	for name, decide := range map[string]func(*fixture){
		"allow": func(f *fixture) { f.allowlist(peer) },
		"block": func(f *fixture) { f.mustBlock(peer+"/32", block.Manual) },
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			state := storetest.Open(t, dir)
			f := newFixture(t, state)
			f.relay("192.0.2.8")
			f.relay(peer)
			f.wait(time.Hour)
			f.wantStatus("with two proxies", "", "")

			f.guessRecipients(peer, maxMisuse)
			f.wantStatus("after the offences", proxyListener, allowPeer)
			f.wait(2 * misuseWindow)
			f.relay(peer)
			f = restart(t, state, dir)
			f.wait(minLearningTime)
			f.wantStatus("after more mail and a restart", proxyListener, allowPeer)

			decide(f)
			f.wait(time.Second)
			f.wantStatus("after the decision", "", "")
		})
	}
}

// Up to maxProxies hosts that relay mail are exempt, and as many that only run health checks.
func TestFurtherPeersCauseAWarningAndDisplaceNoProxy(t *testing.T) {
	f := newFixture(t, storetest.Open(t, t.TempDir()))
	f.relay(peer)

	for i := range 200 {
		if got, want := f.warnings()["proxies"] != "", i >= maxProxies; got != want {
			t.Fatalf("with %d further peers: warning = %v, want %v", i, got, want)
		}
		f.relay(fmt.Sprint("198.18.0.", i))
		f.healthCheck(fmt.Sprint("198.18.1.", i))
	}

	got := f.rules()
	if len(got) != 2*maxProxies {
		t.Errorf("got %d rules, want %d: %q", len(got), 2*maxProxies, got)
	}
	if !slices.Contains(got, relayed) {
		t.Errorf("the rules are %q, want %q among them", got, relayed)
	}
}

// restart saves and closes the state file, and returns a new fixture that has loaded it.
func restart(t *testing.T, state *store.Writer, dir string) *fixture {
	t.Helper()
	if err := state.Commit(); err != nil {
		t.Fatal(err)
	}
	state.Close()
	return newFixture(t, storetest.Open(t, dir))
}

func TestProxiesSurviveARestart(t *testing.T) {
	dir := t.TempDir()
	state := storetest.Open(t, dir)
	newFixture(t, state).relay(peer)

	f := restart(t, state, dir)
	f.wantStatus("after a restart", "", "")
	if got := f.rules(); !slices.Equal(got, []string{relayed}) {
		t.Errorf("after a restart, the rules are %q, want %q", got, relayed)
	}
}
