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

// Page is the backend of the web page that explains a block to the blocked sender. The HTML is served by mxshieldctl. A
// nil *Page means that the blocked_page setting is empty.
type Page struct {
	opts PageOptions

	mu    sync.Mutex // guards the fields below
	saved pageState
	dirty bool

	checkLimiter checkLimiter
}

const pageStateKey = "blocked page" // key in the state file

// pageState is the part of a Page that is persisted.
type pageState struct {
	SigningKey []byte      `json:"key"`              // signs links to the page if this host is not in a cluster
	Delistings []delisting `json:"let_in,omitempty"` // self-service delistings on any node in the last month
}

// delisting records one self-service delisting.
type delisting struct {
	Network netip.Prefix `json:"network"` // the sender's /24 or /48
	Time    time.Time    `json:"time"`
}

// PageOptions holds the dependencies of a Page.
type PageOptions struct {
	Config      *config.Config
	Table       *block.Table
	State       *store.Writer
	Known       *known.Sources
	Warnings    *health.Warnings
	IsShieldOff func() bool // reports whether filtering is switched off
}

// NewPage returns a Page that is restored from the state file, or nil if blocked_page is not set.
func NewPage(o PageOptions) *Page {
	if o.Config.BlockedPage == "" {
		return nil
	}
	p := &Page{opts: o}
	if err := json.Unmarshal(o.State.TakePersistedValue(pageStateKey), &p.saved); err != nil || len(p.saved.SigningKey) == 0 {
		p.saved, p.dirty = pageState{SigningKey: make([]byte, 32)}, true
		_, _ = rand.Read(p.saved.SigningKey) // crypto/rand.Read never fails
	}
	o.State.Register(pageStateKey, p.Save)
	return p
}

func (p *Page) Save() ([]byte, bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.dirty {
		return nil, false
	}
	b, err := json.Marshal(p.saved)
	p.dirty = err != nil
	return b, err == nil
}

// linkKeys returns the keys that verify the signature in a link to the page for blocked senders. The first key also
// signs new links. All nodes of a cluster share the keys.
func (p *Page) linkKeys() [][]byte {
	c := p.opts.Config.Cluster
	if c == nil || c.KeyFile == "" {
		return [][]byte{p.saved.SigningKey} // the key is immutable, so no lock is needed
	}
	keys, err := gossip.DeriveKeys(c.KeyFile, "links for blocked senders")
	if err != nil {
		p.opts.Warnings.Warn("blocked page", "cannot sign links to the self-service page, so blocked senders get no link", err)
		return nil
	}
	p.opts.Warnings.Clear("blocked page")
	return keys
}

// Link returns the URL of the page for a source that is blocked until the given time, or "" if the page is disabled.
func (p *Page) Link(source netip.Addr, until time.Time) string {
	if p == nil {
		return ""
	}
	keys := p.linkKeys()
	if len(keys) == 0 {
		return ""
	}
	return p.opts.Config.BlockedPage + MakeToken(keys[0], p.SourceOf(source), until)
}

// SourceOf returns the prefix to encode in the link for a blocked sender with the address a. For IPv6 this is the /64,
// unless only the single address is blocked.
func (p *Page) SourceOf(a netip.Addr) netip.Prefix {
	source := block.SourceOf(a, block.SourceBits6)
	if one := block.SourceOf(a, 128); one != source && !p.opts.Table.Decide(source, time.Now()).Drop && p.opts.Table.Decide(one, time.Now()).Drop {
		return one
	}
	return source
}
