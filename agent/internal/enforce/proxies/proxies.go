// Package proxies keeps the proxies in front of the mail server from being blocked. The log shows their mail under the
// clients' addresses and their health checks under their own, so they earn points and no credit. Blocking one stops all
// mail.
//
// Where the mail server has a list of trusted proxies, that list is exempt. Where a port requires the PROXY protocol
// and accepts it from any host (a "PROXY port"), the proxies are learned from the connections to that port; see
// peers.go. A blocked host cannot connect, so the port is not filtered until a proxy has relayed mail.
package proxies

import (
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/hint"
	"github.com/mxshield/mxshield/agent/internal/enforce/sessions"
	"github.com/mxshield/mxshield/agent/internal/health"
	"github.com/mxshield/mxshield/agent/internal/lib/task"
	"github.com/mxshield/mxshield/agent/internal/logs/mtaconf"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
	"github.com/mxshield/mxshield/agent/internal/store"
)

const (
	stateKey         = "proxies"
	pollInterval     = 250 * time.Millisecond // well below the interval of health checks, which is 2 s in HAProxy
	settingsInterval = 5 * time.Minute
	// minLearningTime is how long PROXY ports stay unfiltered at least. It lets a standby proxy run a health check.
	minLearningTime   = time.Minute
	excessWarningTime = 24 * time.Hour
)

// Options holds the dependencies of a Tracker.
type Options struct {
	MTA        mtaconf.Locator
	Sessions   *sessions.Set
	State      *store.Writer
	Warnings   *health.Warnings
	Log        *slog.Logger
	TrustedNow func(now time.Time) time.Time
	OnChange   func() // called when the result of Rules or UnfilteredPorts has changed; must not block
}

// A Tracker finds the proxies. It is safe for concurrent use.
type Tracker struct {
	opts Options

	mu            sync.Mutex // guards the fields below
	settings      mtaconf.Proxies
	peers         *peers
	learningSince time.Time // zero unless the PROXY ports are unfiltered
	saved         string    // the last value that was passed to the state file
}

// savedState is the value in the state file.
type savedState struct {
	Settings mtaconf.Proxies      `json:"settings,omitzero"`
	Proxies  map[netip.Addr]proxy `json:"proxies,omitempty"`
}

// New returns a Tracker with the settings and proxies from the state file.
func New(o Options) *Tracker {
	t := &Tracker{opts: o, peers: newPeers(), saved: "{}"}
	var s savedState
	if b := o.State.TakePersistedValue(stateKey); json.Unmarshal(b, &s) == nil {
		t.settings, t.saved = s.Settings, string(b)
		maps.Copy(t.peers.proxies, s.Proxies)
	}
	o.State.OnRecreate(func() error {
		t.mu.Lock()
		defer t.mu.Unlock()
		t.saved = "" // the next update saves the state again
		return nil
	})
	return t
}

// ReadSettings queries the mail server. If that fails, the previous settings stay in use.
func (t *Tracker) ReadSettings(ctx context.Context) {
	mta := t.opts.MTA.Options()
	settings, err := mtaconf.QueryProxies(ctx, mta)
	if ctx.Err() != nil {
		return
	}
	t.opts.Warnings.Check("proxy settings", "cannot read which proxies the mail server trusts, so the previous settings are used", err)
	isEmpty := len(settings.Trusted)+len(settings.Listeners) == 0
	keep := err != nil || isEmpty && mta.NotFoundYet
	t.update(time.Now(), func() {
		if !keep {
			t.settings = settings
		}
	})
}

// ObserveEvent records an event from the log. It does nothing if t is nil.
func (t *Tracker) ObserveEvent(e *maillog.Event, now time.Time) {
	if t == nil {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if len(t.settings.Listeners) > 0 {
		t.peers.observeEvent(e, now)
	}
}

// Run follows the mail server's settings and the connections to its PROXY ports until ctx is done.
func (t *Tracker) Run(ctx context.Context) {
	for ctx.Err() == nil {
		t.watch(ctx, settingsInterval)
		t.ReadSettings(ctx)
	}
}

// watch follows the connections to the PROXY ports for the given time, or until the ports change.
func (t *Tracker) watch(ctx context.Context, d time.Duration) {
	ctx, cancel := context.WithTimeout(ctx, d)
	defer cancel()
	ports := t.ports()
	watcher := t.opts.Sessions.WatchEnds(ports)
	defer watcher.Close()
	t.opts.Warnings.Clear("proxy connections")
	for slices.Equal(ports, t.ports()) {
		pause := 5 * time.Second
		if len(ports) > 0 {
			pause = pollInterval
			ended, err := watcher.Read()
			t.opts.Warnings.Check("proxy connections", "cannot find the proxies that connect to the mail server; add them to `allow` in the config", err)
			t.observeEnds(ended, time.Now())
		}
		if !task.Sleep(ctx, pause) {
			return
		}
	}
}

func (t *Tracker) observeEnds(ended []sessions.Ended, now time.Time) {
	t.update(now, func() {
		for _, c := range ended {
			isProxyPort := slices.ContainsFunc(t.settings.Listeners, func(l mtaconf.ProxyListener) bool {
				return l.Port == c.Local.Port() && (!l.Addr.IsValid() || l.Addr == c.Local.Addr())
			})
			if isProxyPort {
				t.peers.observeEnd(c, now)
			}
		}
	})
}

// update calls change with the lock held. It then updates the proxies, and saves and announces any difference.
func (t *Tracker) update(now time.Time, change func()) {
	trustedNow := t.opts.TrustedNow(now)
	t.mu.Lock()
	rulesBefore, unfilteredBefore := t.rulesLocked(), t.unfilteredLocked()
	change()
	if len(t.settings.Listeners) == 0 {
		t.peers = newPeers()
	}
	t.peers.update(now, trustedNow)
	t.updateLearningLocked(now)
	rules, unfiltered := t.rulesLocked(), t.unfilteredLocked()
	state, _ := json.Marshal(savedState{t.settings, t.peers.proxies}) // encoding a savedState cannot fail
	isUnsaved := string(state) != t.saved
	t.saved = string(state)
	t.mu.Unlock()

	if isUnsaved {
		t.opts.State.Put(stateKey, state)
	}
	for _, rule := range rules {
		if !slices.Contains(rulesBefore, rule) {
			t.opts.Log.Info("proxy is exempt from blocks", "prefix", rule.Prefix, "reason", rule.Rule)
		}
	}
	if !slices.Equal(rules, rulesBefore) || !slices.Equal(unfiltered, unfilteredBefore) {
		t.opts.OnChange()
	}
}

func (t *Tracker) updateLearningLocked(now time.Time) {
	needsProxy := len(t.settings.Listeners) > 0 && len(t.peers.list(true)) == 0
	switch {
	case needsProxy && t.learningSince.IsZero():
		t.learningSince = now
	case !needsProxy && now.Sub(t.learningSince) >= minLearningTime:
		t.learningSince = time.Time{}
	}
}

func (t *Tracker) ports() []uint16 {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.portsLocked()
}

// portsLocked returns the PROXY ports in order.
func (t *Tracker) portsLocked() (ports []uint16) {
	for _, l := range t.settings.Listeners {
		ports = append(ports, l.Port)
	}
	slices.Sort(ports)
	return slices.Compact(ports)
}

// UnfilteredPorts returns the ports of this host on which no packet may be dropped, because their proxies are unknown.
func (t *Tracker) UnfilteredPorts() []uint16 {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.unfilteredLocked()
}

func (t *Tracker) unfilteredLocked() []uint16 {
	if t.learningSince.IsZero() {
		return nil
	}
	return t.opts.Sessions.PublicPorts(t.portsLocked())
}

// Rules returns a never-block rule for each proxy.
func (t *Tracker) Rules() []block.Never {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.rulesLocked()
}

// TrustedRules returns a never-block rule for each proxy in the mail server's lists.
func TrustedRules(settings mtaconf.Proxies) (rules []block.Never) {
	for _, p := range settings.Trusted {
		rules = append(rules, block.Never{Prefix: p.Prefix, Rule: "proxy in " + p.Setting})
	}
	return rules
}

func (t *Tracker) rulesLocked() []block.Never {
	rules := TrustedRules(t.settings)
	for _, a := range t.peers.list(true) {
		rules = append(rules, block.Never{Prefix: netip.PrefixFrom(a, a.BitLen()), Rule: "proxy that has relayed mail"})
	}
	for _, a := range t.peers.list(false) {
		// An operator can still block a host that has never relayed mail.
		rules = append(rules, block.Never{Prefix: netip.PrefixFrom(a, a.BitLen()), Rule: "its health checks as a proxy", Sender: true})
	}
	return rules
}

// Status adds the proxies and their warnings to the status.
func (t *Tracker) Status(to *control.Status, warnings map[string]string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	to.Proxies = t.rulesLocked()
	to.Notes = append(to.Notes, t.settings.Notes...)
	if ports := t.unfilteredLocked(); len(ports) > 0 {
		to.Notes = append(to.Notes, fmt.Sprintf("nothing is dropped on port %s until a proxy has relayed mail, "+
			"because the mail server requires the PROXY protocol there", hint.List(ports)))
	}
	if time.Since(t.peers.excessTime) < excessWarningTime {
		warnings["proxies"] = fmt.Sprintf("more than %d hosts use the PROXY protocol on port %s, so %s is not exempt from blocks; "+
			"any host that reaches the port can forge client addresses: restrict it with a firewall, and add your proxies to `allow` in the config",
			maxProxies, hint.List(t.portsLocked()), t.peers.excess)
	}
}
