// Package allowlist knows who is never blocked automatically: addresses of this host and of its network, what the config and people allow, other
// MXs of our domains, and senders that are allowed by name. The block table applies these rules to every block, wherever it comes from.
//
// Each type has a lock of its own, and calls nobody while it holds it but for functions of Options that say so.
package allowlist

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/health"
	"github.com/mxshield/mxshield/agent/internal/lib/resolve"
	"github.com/mxshield/mxshield/agent/internal/lib/wake"
	"github.com/mxshield/mxshield/agent/internal/logs/mtaconf"
	"github.com/mxshield/mxshield/agent/internal/store"
	"github.com/mxshield/mxshield/bpf"
)

// Rules collects the rules about who is never blocked. Only the housekeeper asks Postfix.
type Rules struct {
	o     Options
	mu    sync.Mutex // guards the fields below; held during a refresh
	allow []config.Allow
	nets  []netip.Prefix // Postfix mynetworks
	asked bool           // Postfix has answered; until then nets is what the state file has
	base  []block.Never  // the last result of neverRules
	next  time.Time      // when to refresh even if nothing seems to have changed
}

const (
	netsKey = "mynetworks"
	pause   = 200 // how many times longer than a refresh the pause after it is, if nothing has changed
)

// Options of New.
type Options struct {
	Config   *config.Config
	Table    *block.Table
	State    *store.Writer
	Warnings *health.Warnings
	Names    *Names
	Kick     wake.Bell // rings when another part has new rules
	// Others return the rules of other parts. If two rules have the same prefix, the first one counts.
	Others []func() []block.Never
	// Changed is told the own addresses and gateways, and the addresses of our other MXs.
	Changed func(own, mxs []netip.Addr)
}

// New begins with what the state file has.
func New(o Options) *Rules {
	return &Rules{o: o, allow: o.Config.Allow, nets: store.ParseNets(o.State.Saved(netsKey))}
}

// Soon asks for a refresh.
func (n *Rules) Soon() { n.o.Kick.Ring() }

// Refresh collects the rules and gives them to the table if they have changed. If postfix is true, it also runs a command of
// Postfix to read mynetworks.
func (n *Rules) Refresh(ctx context.Context, postfix bool) {
	alarms := n.o.Warnings
	if postfix {
		n.askPostfix(ctx)
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	began := time.Now()
	defer func() { n.next = time.Now().Add(pause * time.Since(began)) }()
	list, notes := RulesOf(n.o.Config, n.allow, n.nets)
	n.base = slices.Clone(list)
	for _, more := range n.o.Others {
		list = append(list, more()...)
	}
	alarms.Set("senders", n.o.Names.warning(), nil)
	alarms.Set("never", strings.Join(notes, "; "), nil)
	if slices.Equal(n.o.Table.Never(), sortedNever(list)) {
		return
	}
	if err := n.o.Table.SetNever(list, time.Now()); err != nil {
		alarms.Warn("kernel", "not every block is in the kernel", err)
	}
	n.o.Changed(OwnAmong(list), ownMXsAmong(list))
}

// Look refreshes the rules if the addresses of the host have changed, or if the last refresh was long ago. It does not refresh
// more often, because an allow by name may have 100,000 networks.
func (n *Rules) Look(ctx context.Context) {
	n.mu.Lock()
	list, _ := RulesOf(n.o.Config, n.allow, n.nets)
	same := n.asked && slices.Equal(list, n.base) && time.Now().Before(n.next)
	n.mu.Unlock()
	if !same {
		n.Refresh(ctx, !n.asked)
	}
}

// Configure applies the allows of a new config.
func (n *Rules) Configure(list []config.Allow) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.allow = list
}

func (n *Rules) setNets(nets []netip.Prefix) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.nets, n.asked = nets, true
}

func (n *Rules) askPostfix(ctx context.Context) {
	alarms := n.o.Warnings
	nets, notes, err := mtaconf.MyNetworks(ctx, mtaconf.DiscoverOptions{})
	switch {
	case errors.Is(err, exec.ErrNotFound):
		n.setNets(nil) // this host has no Postfix
	case err != nil:
		alarms.Warn("mynetworks", "Postfix did not tell its mynetworks; what was known of them stays, and it is asked again", err)
	default:
		if !slices.Equal(nets, n.nets) {
			n.o.State.Put(netsKey, store.FormatNets(nets))
		}
		n.setNets(nets)
		for _, x := range notes {
			alarms.Warn("mynetworks", "mynetworks: "+x, nil)
		}
		if len(notes) == 0 {
			alarms.Clear("mynetworks")
		}
	}
	if open := mtaconf.OpenRelay(ctx, mtaconf.DiscoverOptions{}); open != "" {
		alarms.Warn("open relay", open, nil)
	} else {
		alarms.Clear("open relay")
	}
}

// OwnAmong returns the own addresses and gateways among the rules. Blocks of networks that contain one of them are narrowed.
func OwnAmong(list []block.Never) (own []netip.Addr) {
	for _, n := range list {
		if a := n.Prefix.Addr(); n.Own {
			own = append(own, a)
		}
	}
	return own
}

// These rules have a special meaning in other files.
const (
	ruleOwn     = "own address"
	ruleGateway = "gateway"
)

// sortedNever returns the rules in the form in which the table returns them: sorted, and one for each prefix.
func sortedNever(list []block.Never) []block.Never {
	seen := map[netip.Prefix]bool{}
	var out []block.Never
	for _, n := range list {
		if n.Prefix = n.Prefix.Masked(); !seen[n.Prefix] { // rules of allows by name come last, so that others count before them
			seen[n.Prefix] = true
			out = append(out, n)
		}
	}
	slices.SortFunc(out, func(a, b block.Never) int { return a.Prefix.Compare(b.Prefix) })
	return out
}

// RulesOf returns all rules about addresses that are never blocked, and notes on what was left out.
func RulesOf(cfg *config.Config, allow []config.Allow, nets []netip.Prefix) (list []block.Never, notes []string) {
	// The allows of the config come first. If two rules have the same prefix, the first one counts, and that of the config has
	// a line number.
	for _, a := range allow {
		list = append(list, block.Never{Prefix: a.Prefix, Rule: fmt.Sprintf("allow in config line %d", a.Line), Config: true})
	}
	add := func(a netip.Addr, rule string) {
		if a = a.WithZone("").Unmap(); a.IsValid() && !a.IsUnspecified() {
			p, own := netip.PrefixFrom(a, a.BitLen()), rule == ruleOwn || rule == ruleGateway
			if i := slices.IndexFunc(list, func(n block.Never) bool { return n.Prefix == p }); i >= 0 {
				list[i].Own = list[i].Own || own
				return
			}
			list = append(list, block.Never{Prefix: p, Rule: rule, Own: own})
		}
	}
	addrs, err := bpf.Addresses()
	if err != nil {
		notes = append(notes, fmt.Sprintf("own addresses are not known: %v", err))
	}
	for _, a := range addrs {
		add(a, ruleOwn)
	}
	gateways, err := bpf.Gateways()
	if err != nil {
		notes = append(notes, fmt.Sprintf("gateways are not known: %v", err))
	}
	for _, a := range gateways {
		add(a, ruleGateway)
	}
	system, _ := resolve.ReadConf(resolve.ConfPath) // without resolvers there are none to protect
	for _, r := range slices.Concat(system, cfg.DNS.Resolvers) {
		add(r.Addr(), "resolver")
	}
	list = append(list, block.BuiltinNever(cfg.Block.Private)...)
	for _, p := range nets {
		if mtaconf.WideNetwork(p) { // it is a mistake, and must not switch the shield off
			notes = append(notes, fmt.Sprintf("mynetworks has %s, which is too wide to be your own, and is ignored", p))
			continue
		}
		list = append(list, block.Never{Prefix: p, Rule: "Postfix mynetworks"})
	}
	return list, notes
}
