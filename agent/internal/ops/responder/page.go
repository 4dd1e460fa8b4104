package responder

import (
	"crypto/rand"
	"encoding/json"
	"net/netip"
	"sync"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/detect/known"
	"github.com/mxshield/mxshield/agent/internal/health"
	"github.com/mxshield/mxshield/agent/internal/store"
	"github.com/mxshield/mxshield/gossip"
)

// Page is the agent's part of the page on which blocked senders read why they are blocked. The page itself is served by mxshieldctl.
// It is nil without blocked_page.
type Page struct {
	o PageOptions

	mu    sync.Mutex // guards the fields below
	kept  pageRecord
	dirty bool

	checks checks
}

const PageKey = "blocked page" // in the state file

// pageRecord is what is stored.
type pageRecord struct {
	Key   []byte  `json:"key"`              // signs the links on a host without a cluster
	LetIn []letIn `json:"let_in,omitempty"` // in the last month, on all members
}

// letIn is a blocked sender who let himself in.
type letIn struct {
	Network netip.Prefix `json:"network"` // a /24 or /48
	Time    time.Time    `json:"time"`
}

// PageOptions holds the dependencies of a Page.
type PageOptions struct {
	Config   *config.Config
	Table    *block.Table
	State    *store.Writer
	Known    *known.Sources
	Warnings *health.Warnings
	Off      func() bool // reports whether filtering is switched off
}

// NewPage returns nil if the config has no blocked_page.
func NewPage(o PageOptions) *Page {
	if o.Config.BlockedPage == "" {
		return nil
	}
	p := &Page{o: o}
	if err := json.Unmarshal(o.State.Saved(PageKey), &p.kept); err != nil || len(p.kept.Key) == 0 {
		p.kept, p.dirty = pageRecord{Key: make([]byte, 32)}, true
		_, _ = rand.Read(p.kept.Key) // never fails
	}
	o.State.Register(PageKey, p.Save)
	return p
}

func (p *Page) Save() ([]byte, bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.dirty {
		return nil, false
	}
	b, err := json.Marshal(p.kept)
	p.dirty = err != nil
	return b, err == nil
}

// keys returns the keys that sign links. The first one signs new ones. All members of a cluster have the same.
func (p *Page) keys() [][]byte {
	c := p.o.Config.Cluster
	if c == nil || c.KeyFile == "" {
		return [][]byte{p.kept.Key} // it never changes
	}
	keys, err := gossip.DeriveKeys(c.KeyFile, "links for blocked senders")
	if err != nil {
		p.o.Warnings.Warn("blocked page", "blocked senders get no links", err)
		return nil
	}
	p.o.Warnings.Clear("blocked page")
	return keys
}

// Link returns the URL at which a source reads why it is blocked until the given time. It is empty if there is no page.
func (p *Page) Link(source netip.Addr, until time.Time) string {
	if p == nil {
		return ""
	}
	keys := p.keys()
	if len(keys) == 0 {
		return ""
	}
	return p.o.Config.BlockedPage + MakeToken(keys[0], p.SourceOf(source), until)
}

// SourceOf returns the source as a link has it. An IPv6 address has one of its own only if it is blocked and its network is not.
func (p *Page) SourceOf(a netip.Addr) netip.Prefix {
	source := block.SourceOf(a, block.SourceBits6)
	if one := block.SourceOf(a, 128); one != source && !p.o.Table.Decide(source, time.Now()).Drop && p.o.Table.Decide(one, time.Now()).Drop {
		return one
	}
	return source
}
