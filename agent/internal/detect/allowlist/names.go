package allowlist

import (
	"context"
	"fmt"
	"log/slog"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/detect/dnsallow"
	"github.com/mxshield/mxshield/agent/internal/lib/resolve"
	"github.com/mxshield/mxshield/agent/internal/store"
)

// This file is about allows by name. Package dnsallow finds their addresses, which become never-block rules of the table.

// sendersKey is where the state file has the addresses.
const sendersKey = "senders"

// Names are the allows by name.
type Names struct {
	set  *dnsallow.Set
	book *Registry

	following sync.Mutex        // guards the fields below; held while the senders get a new list
	config    []dnsallow.Sender // the allows of the config, and the shipped ones
	list      []dnsallow.Sender // what the senders have: the config's allows and those that people made
}

// NewNames begins with the addresses in the state file. changed is called when there are others.
func NewNames(config []dnsallow.Sender, book *Registry, r dnsallow.Resolver, k *store.Writer, changed func(), log *slog.Logger) *Names {
	n := &Names{book: book, config: config, list: slices.Concat(config, book.Made(time.Now()))}
	n.set = dnsallow.New(dnsallow.Options{Senders: n.list, Resolver: r, Saved: k.Saved(sendersKey), Log: log, Changed: changed})
	k.Register(sendersKey, n.set.Save)
	return n
}

// Stop has everything that is known written with the last commit.
func (n *Names) Stop() {
	n.set.Stop()
	n.book.Keep(time.Now(), true)
}

// Rules returns the never-block rules for all addresses that are known by name.
func (n *Names) Rules() []block.Never { return RulesOfSenders(n.set) }

func RulesOfSenders(s *dnsallow.Set) (list []block.Never) {
	for _, r := range s.Ranges() {
		list = append(list, block.Never{Prefix: r.Prefix, Rule: r.Rule, Sender: true})
	}
	return list
}

// Status adds the allows by name to the status.
func (n *Names) Status(to *control.Status, _ map[string]string) {
	to.Senders = n.Known()
}

// warning names the allows by name without any known address: mail from there may be blocked.
func (n *Names) warning() string {
	count, first := 0, ""
	for _, s := range n.set.Status() {
		if !s.Preset && s.Ranges == 0 && s.Error != "" {
			if count++; count == 1 {
				first = fmt.Sprintf("%s: %s", s.Rule, s.Error)
			}
		}
	}
	switch count {
	case 0:
		return ""
	case 1:
		return "an allow by name has no effect yet: " + first
	}
	return fmt.Sprintf("%d allows by name have no effect yet; the first: %s", count, first)
}

// Allowed returns the rule by which a source is never blocked automatically.
func (n *Names) Allowed(a netip.Addr) (rule string, ok bool) { return n.set.Covers(a) }

// Follow passes the allows by name that are in force to the senders: those of the config and those that people made.
func (n *Names) Follow(now time.Time) {
	n.following.Lock()
	defer n.following.Unlock()
	if list := slices.Concat(n.config, n.book.Made(now)); !slices.Equal(list, n.list) {
		n.list = list
		n.set.Use(list)
	}
}

// Configure applies the allows by name of a new config.
func (n *Names) Configure(list []dnsallow.Sender) {
	n.following.Lock()
	n.config = list
	n.following.Unlock()
	n.Follow(time.Now())
}

// Known returns all allows by name with their use.
func (n *Names) Known() (list []control.Sender) {
	for _, s := range n.set.Status() {
		note := n.book.NoteOf(s.Rule)
		c := control.Sender{
			Rule: s.Rule, Preset: s.Preset, Ranges: s.Ranges, Refreshed: s.Refreshed, Next: s.Next, Error: s.Error, Notes: s.Notes,
			Used: note.Used, LastUsed: note.Last,
		}
		if o := note.Name; o != nil {
			c.By, c.Reason, c.Since, c.Until = note.By, o.Reason, o.Since, o.Until
		}
		list = append(list, c)
	}
	return list
}

// Run keeps the addresses of the rules up to date until ctx ends.
func (n *Names) Run(ctx context.Context) { n.set.Run(ctx) }

// Refresh resolves one rule now.
func (n *Names) Refresh(ctx context.Context, rule string) { n.set.Refresh(ctx, rule) }

// ByName reports whether any rule needs the reverse names of sources.
func (n *Names) ByName() bool { return n.set.ByName() }

// Learn records the reverse names of a. It returns the rule that they match, and reports whether that is new.
func (n *Names) Learn(a netip.Addr, names *resolve.Names) (rule string, added bool) {
	return n.set.Learn(a, names)
}
