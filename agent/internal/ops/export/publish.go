package export

import (
	"context"
	"log/slog"
	"net/netip"
	"slices"
	"sync/atomic"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/detect/known"
	"github.com/mxshield/mxshield/agent/internal/enforce/dnszone"
	"github.com/mxshield/mxshield/agent/internal/health"
	"github.com/mxshield/mxshield/agent/internal/lib/fdstore"
)

// thisHost is always allowed to ask.
var thisHost = []netip.Prefix{netip.MustParsePrefix("127.0.0.0/8"), netip.MustParsePrefix("::1/128")}

// Publisher serves the block table as a DNS list.
type Publisher struct {
	node    string
	table   *block.Table
	known   *known.Sources
	off     func() bool     // reports whether nothing is dropped
	cfg     *config.Publish // nil: the table is not served
	log     *slog.Logger
	alarms  *health.Warnings
	sockets *fdstore.Sockets
	Server  atomic.Pointer[dnszone.Server] // nil until the table is served
}

// NewPublisher serves the table on the address of the config. off reports whether nothing is dropped.
func NewPublisher(cfg *config.Publish, node string, t *block.Table, known *known.Sources, off func() bool, sockets *fdstore.Sockets, log *slog.Logger, alarms *health.Warnings) *Publisher {
	return &Publisher{cfg: cfg, node: node, table: t, known: known, off: off, sockets: sockets, log: log, alarms: alarms}
}

// Run serves the table until ctx ends. If that fails, the shield continues.
func (p *Publisher) Run(ctx context.Context) {
	if p.cfg == nil {
		return
	}
	Retry(ctx, p.alarms, "publish", "the block table is not served as a DNS list; it is tried again", func() error {
		s, err := dnszone.Listen(dnszone.Options{Zone: p.cfg.Zone, Known: p.cfg.Known, Listen: p.cfg.Listen, Clients: slices.Concat(thisHost, p.cfg.Clients), Node: p.node, Lookup: p.Lookup, KnownAs: p.KnownAs, Log: p.log,
			ListenUDP: p.sockets.ListenUDP, ListenTCP: p.sockets.ListenTCP})
		if err != nil {
			return err
		}
		p.alarms.Clear("publish")
		p.log.Info("serving the block table as a DNS list", "zone", p.cfg.Zone, "listen", s.Addr())
		p.Server.Store(s)
		return s.Run(ctx)
	})
}

// Lookup returns the listing of an address. Addresses are listed if their packets are dropped here. In a dry run, and while the
// shield is off, none are listed, because others would refuse mail that is accepted here.
func (p *Publisher) Lookup(a netip.Addr) (dnszone.Listing, bool) {
	if p.off() {
		return dnszone.Listing{}, false
	}
	by := p.table.Decide(netip.PrefixFrom(a, a.BitLen()), time.Now())
	if !by.Drop || by.By == nil {
		return dnszone.Listing{}, false
	}
	return dnszone.Listing{Prefix: by.By.Prefix, Cause: by.By.Cause, Until: by.Until}, true
}

// KnownAs says why an address is known, if mail from it was accepted on two days, or if our users write to it. A login from it says nothing about
// its mail, and a source that is blocked is not known.
func (p *Publisher) KnownAs(a netip.Addr) string {
	now := time.Now()
	why := p.known.Of(a, p.table.Steady(now))
	if why = (known.Why{Days: why.Days, Wrote: why.Wrote}); why.Days < 2 && !why.Wrote || p.table.Blocks(netip.PrefixFrom(a, a.BitLen()), block.ScopeMX, now) {
		return ""
	}
	return why.String()
}

// Status adds the served zone to the status.
func (p *Publisher) Status(to *control.Status, _ map[string]string) {
	if p.cfg == nil {
		return
	}
	st := &control.Publish{Zone: p.cfg.Zone, Known: p.cfg.Known, Listen: p.cfg.Listen.String()}
	if s := p.Server.Load(); s != nil {
		n := s.Stats()
		st.Listen, st.Queries, st.Listed, st.Refused = s.Addr().String(), n.Queries, n.Listed, n.Refused
	}
	to.Publish = st
}
