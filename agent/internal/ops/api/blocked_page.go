package api

import (
	"log/slog"
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/cluster"
	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/config/dnsbl"
	"github.com/mxshield/mxshield/agent/internal/detect/allowlist"
	"github.com/mxshield/mxshield/agent/internal/detect/dnslist"
	"github.com/mxshield/mxshield/agent/internal/detect/engine"
	"github.com/mxshield/mxshield/agent/internal/detect/evidence"
	"github.com/mxshield/mxshield/agent/internal/detect/history"
	"github.com/mxshield/mxshield/agent/internal/detect/mtareject"
	"github.com/mxshield/mxshield/agent/internal/enforce/datapath"
	"github.com/mxshield/mxshield/agent/internal/lib/resolve"
	"github.com/mxshield/mxshield/agent/internal/ops/responder"
	"github.com/mxshield/mxshield/agent/internal/pipeline"
	"github.com/mxshield/mxshield/agent/internal/store"
	"github.com/mxshield/mxshield/bpf"
)

// This file serves the public page for blocked senders. Its responses contain only what the operator configured for
// that page and information that is public anyway.

// PublicOptions holds the dependencies of PublicHandler.
type PublicOptions struct {
	Policy          control.Policy // without Passes and the lists
	Feeds           []config.Feed
	Block           config.Block
	ConfiguredLists []dnsbl.List
	DryRun          bool

	Log        *slog.Logger
	State      *store.Writer
	Table      *block.Table
	Shield     *bpf.Shield // nil in dry-run mode
	Attachment *datapath.Attachment
	History    *history.History
	Evidence   *evidence.Reader
	Submit     func(engine.Input)
	Resolver   *resolve.Resolver
	Lists      *pipeline.DNSLists
	MTARejects *mtareject.Tracker
	MXs        *allowlist.OwnMXs
	Page       *responder.Page // nil unless blocked_page is set
	Editor     *Editor
	Cluster    *cluster.Cluster
}

// PublicHandler serves the page for blocked senders.
type PublicHandler struct{ opts PublicOptions }

// NewPublicHandler returns a new PublicHandler that uses the dependencies in o.
func NewPublicHandler(o PublicOptions) *PublicHandler { return &PublicHandler{o} }

func (h *PublicHandler) dropsNothing() bool {
	return h.opts.Attachment.OffMarker() != nil || h.opts.DryRun
}

// blockInfo returns the public details of a sender's block. Its mail passes only if no node enforces the block.
func (h *PublicHandler) blockInfo(sender netip.Prefix, now time.Time) control.OwnBlock {
	o := h.opts.Page.BlockInfo(sender, now)
	o.Passes = o.Blocked && h.dropsNothing() && len(enforcingPeers(h.opts.Table, h.opts.Cluster, o.Source, now)) == 0
	return o
}

// Policy returns the public summary of how this host blocks senders, based on its config.
func (h *PublicHandler) Policy() (control.Policy, error) {
	if err := h.opts.Page.CheckEnabled(); err != nil {
		return control.Policy{}, err
	}
	p := h.opts.Policy
	p.Passes = h.dropsNothing() && len(h.opts.Cluster.EnforcingPeers()) == 0
	add := func(zone string) {
		if name, page := dnsbl.Publisher(zone); name != "" && !slices.ContainsFunc(p.Lists, func(l control.PublicList) bool { return l.Name == name }) {
			p.Lists = append(p.Lists, control.PublicList{Name: name, URL: page})
		}
	}
	if e := h.opts.Lists.Engine(); e != nil {
		for _, z := range e.Status().Zones {
			if z.IPv4.State != dnslist.Suspended {
				add(z.Zone)
			}
		}
	}
	for _, l := range h.opts.MTARejects.Status() {
		if l.CanBlock {
			add(l.Zone)
		}
	}
	for _, f := range h.opts.Feeds {
		if name, page := config.FeedPublisher(f); name == "" {
			p.OwnList = true
		} else if !slices.ContainsFunc(p.Lists, func(l control.PublicList) bool { return l.Name == name }) {
			p.Lists = append(p.Lists, control.PublicList{Name: name, URL: page})
		}
	}
	return p, nil
}

// AboutVisitor reports whether the IP address of the page's visitor is blocked.
func (h *PublicHandler) AboutVisitor(a netip.Addr) (v control.VisitorAnswer, err error) {
	if err := h.opts.Page.CheckEnabled(); err != nil {
		return v, err
	}
	now := time.Now()
	sender := block.SourceOf(a, 128)
	v.OwnBlock = h.blockInfo(sender, now)
	if !v.Blocked || v.Passes {
		return v, nil
	}
	// A host often uses different IPv6 addresses for mail and for the web.
	if logged := h.loggedAddrs(v.Source); len(logged) > 0 && !slices.Contains(logged, a) {
		if last := block.SourceOf(logged[len(logged)-1], 128); h.opts.Table.Decide(last, now).Drop {
			sender = last
		}
	}
	v.Link = h.opts.Page.Sign(responder.Token{Source: sender, Until: v.Until, ForVisitor: true})
	return v, nil
}
