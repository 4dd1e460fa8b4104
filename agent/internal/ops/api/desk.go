// Package operator answers what people ask and does what they order, over the control socket: desk.go has status and list, why.go, lookup.go and ask*.go other
// questions, by.go who attacks by network and country, top*.go who is dropped most, byhand.go, orders.go and unblockall.go changes, offline.go the
// orders that people gave while no agent answered, sockets.go the sockets. It is control.Agent.
package api

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"net/netip"
	"os"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/hint"
	"github.com/mxshield/mxshield/agent/internal/detect/allowlist"
	"github.com/mxshield/mxshield/agent/internal/detect/dnsallow"
	"github.com/mxshield/mxshield/agent/internal/enforce/datapath"
	"github.com/mxshield/mxshield/agent/internal/enforce/flood"
	"github.com/mxshield/mxshield/agent/internal/enforce/preaccept"
	"github.com/mxshield/mxshield/agent/internal/health"
	"github.com/mxshield/mxshield/agent/internal/ops/complaints"
	"github.com/mxshield/mxshield/agent/internal/ops/dispatch"
	"github.com/mxshield/mxshield/agent/internal/ops/reputation"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
	"github.com/mxshield/mxshield/agent/internal/pipeline"
	"github.com/mxshield/mxshield/agent/internal/store"
	"github.com/mxshield/mxshield/bpf"
)

// Server answers the requests on the control socket. It implements control.Agent.
type Server struct {
	control.ClusterAgent
	control.ConfirmAgent
	control.FeedAgent
	control.NetworkAgent
	*watchers
	Core       *dispatch.Office
	log        *slog.Logger
	alarms     *health.Warnings
	keeper     *store.Writer
	power      *datapath.Attachment
	shield     *bpf.Shield        // nil in a dry run
	firstLook  *preaccept.Checker // nil without dns.before_accept
	Floods     flood.PortGroups   // nil without limits.flood
	reputation *reputation.Monitor
	Mxs        *allowlist.OwnMXs
	Samples    *dropSamples
	Drops      *dropCounts // nil in a dry run
	Counts     *counts
	Networks   *networks
	Complaints *complaints.Inbox
	Reports    []Report
	settings   control.Settings // a reload does not change them
}

// A report adds what a part of the agent knows to the status. Call it without any lock.
type Report = func(s *control.Status, warnings map[string]string)

func New(core *dispatch.Office, first *preaccept.Checker, own *reputation.Monitor) *Server {
	networks := newNetworks(core)
	var drops *dropCounts
	if core.Shield != nil {
		drops = newDropCounts(core.Shield)
	}
	return &Server{
		ClusterAgent: core.Cluster, ConfirmAgent: core.Cluster, FeedAgent: core.Feeds, NetworkAgent: networks, watchers: newWatchers(),
		Core: core, log: core.Log, alarms: core.Alarms, keeper: core.Keeper, power: core.Power, shield: core.Shield,
		firstLook: first, reputation: own, Samples: newDropSamples(core.Shield, core.Alarms), Drops: drops, Counts: NewCounts(core),
		Networks: networks, Complaints: core.OpenComplaints(), settings: core.Config.Settings(),
	}
}

// Status answers `status`.
func (d *Server) Status() control.Status {
	s := d.Figures()
	now := time.Now()
	blocks, _ := d.Core.Table.List(block.Query{Limit: 10_000}, now) // this walks over the table, which is too slow for every scrape
	d.Core.Mu.Lock()
	defer d.Core.Mu.Unlock()
	for _, b := range blocks {
		oneSource := b.Prefix.Bits() >= d.Core.PrefixOf(b.Prefix.Addr()).Bits()
		if a, ok := d.Core.Scorer.Lookup(b.Prefix.Addr(), now); ok && (b.Automatic() || b.Kind == block.Block && oneSource) && a.Evidence.Accepted > 0 {
			s.Accepted++
		}
	}
	return s
}

// Figures collects the status without its slow part, a walk over the block table.
func (d *Server) Figures() control.Status {
	s, _ := d.Collect()
	return s
}

// Collect is figures, with the keys of the warnings.
func (d *Server) Collect() (control.Status, map[string]string) {
	now := time.Now()
	s := control.Status{
		Version: control.Version(), Node: d.Core.Node, PID: os.Getpid(), Started: d.Core.Started.UTC(), Now: now.UTC(), DryRun: d.Core.Config.DryRun,
		Interfaces: []control.Interface{}, Packets: map[string]uint64{}, Events: map[string]uint64{},
		EventsByMTA: map[string]map[string]uint64{}, Made: map[string]uint64{},
		Blocks: d.Core.Table.Count(now),
		Never:  slices.DeleteFunc(d.Core.Table.Never(), byName),
		Limits: limits(d.Core.Config),
	}
	s.Uses = d.Core.Book.Uses(s.Never)
	warnings := map[string]string{}
	if d.shield != nil {
		on, err := d.shield.Attachments()
		if err != nil {
			warnings["attachments"] = "the kernel does not say where the program is attached: " + err.Error()
		}
		for _, a := range on {
			s.Interfaces = append(s.Interfaces, control.Interface{Name: a.Interface, Mode: string(a.Mode)})
			if a.Note != "" {
				s.Notes = append(s.Notes, a.Interface+": "+a.Note)
			}
		}
		counters, err := d.shield.Counters()
		if err != nil {
			warnings["counters"] = "the packet counters cannot be read: " + err.Error()
		}
		for r, n := range counters {
			s.Packets[bpf.Reason(r).String()] = n
		}
		fills, err := d.shield.Fills()
		if err != nil {
			warnings["fills"] = "the kernel does not say how full its tables are: " + err.Error()
		}
		for _, f := range fills {
			s.Kernel = append(s.Kernel, control.KernelTable(f))
		}
		if s.SamplesLost, err = d.shield.SamplesLost(); err != nil {
			warnings["samples lost"] = "the number of lost samples cannot be read: " + err.Error()
		}
	}
	d.watchers.report(&s, warnings)
	for _, tell := range d.Reports {
		tell(&s, warnings)
	}
	if s.Blocks.Unenforced > 0 {
		warnings["unenforced"] = fmt.Sprintf("%s not in the kernel: %s", hint.Count(s.Blocks.Unenforced, "prefix is", "prefixes are"), s.Blocks.WhyUnenforced)
	}
	d.Core.Mu.Lock()
	defer d.Core.Mu.Unlock()
	for _, n := range d.Core.Scorer.Notices(now) {
		warnings["verdict "+n.Key] = n.Text
	}
	for i, text := range d.Core.Unnamed.Warnings() {
		warnings[fmt.Sprintf("unnamed %d", i)] = text
	}
	for _, name := range d.Core.Parser.Misfits() {
		warnings["format "+name] = "the format " + name + ": most lines begin like one of its patterns and do not fit: the program may have another version (`mxshieldctl manual formats`)"
	}
	for m, kinds := range d.Core.Events {
		by := map[string]uint64{}
		for k, n := range kinds {
			if n > 0 {
				by[maillog.Kind(k).String()] = n
				s.Events[maillog.Kind(k).String()] += n
			}
		}
		if len(by) > 0 {
			s.EventsByMTA[maillog.MTA(m).String()] = by
		}
	}
	for c, n := range d.Core.Made {
		if n > 0 {
			s.Made[block.Cause(c).String()] = n
		}
	}
	s.Sources, s.KnownSenders = d.Core.Scorer.Len(), d.Core.Scorer.Senders()
	settings := d.settings
	if settings.NewInstallation = pipeline.NewInstallation(d.Core.Scorer.Began(), now); settings.NewInstallation != nil {
		s.Notes = append(s.Notes, settings.NewInstallation.String())
	}
	s.Settings = &settings
	if m := d.power.Off(); m != nil {
		off := m.Off
		s.Off = &off
	}
	maps.Copy(warnings, d.alarms.All())
	for _, k := range slices.Sorted(maps.Keys(warnings)) {
		s.Warnings = append(s.Warnings, warnings[k])
	}
	return s, warnings
}

// byName reports whether a rule comes from an allow by name. A few names can have thousands of rules.
func byName(n block.Never) bool {
	return n.Sender && dnsallow.Named(n.Rule)
}

// List answers `list`.
func (d *Server) List(q block.Query) control.List {
	rows, total := d.Core.Table.List(q, time.Now())
	l := control.List{Total: total, Entries: make([]control.Listed, len(rows))}
	for i := range rows {
		l.Entries[i] = control.Listed{Listed: rows[i], Drops: datapath.DropsOf(d.shield, rows[i].Prefix)}
	}
	d.Core.Reasons(l.Entries)
	d.Core.Book.Describe(l.Entries)
	return l
}

// Reputation answers `reputation`, for one own address or for all.
func (d *Server) Reputation(a netip.Addr, limit int) (control.Reputation, error) {
	return d.reputation.About(a, limit)
}

// TestNotify answers `notify test`.
func (d *Server) TestNotify(ctx context.Context) (control.NotifyTest, error) {
	return d.Core.Messenger.Test(ctx)
}

// AboutOwn answers the part of `reputation ADDR` for which the DNS must be asked.
func (d *Server) AboutOwn(ctx context.Context, a netip.Addr) (control.AboutOwn, error) {
	return d.reputation.AboutOne(ctx, a)
}

// WriteReport answers `report`.
func (d *Server) WriteReport(ctx context.Context, a netip.Addr, to string) (control.AbuseReport, error) {
	return d.Core.Reporter.Write(ctx, a, to, time.Now())
}

// WriteSpamReport answers `report FILE`.
func (d *Server) WriteSpamReport(ctx context.Context, text []byte, to string) (control.AbuseReport, error) {
	source, at, err := d.Complaints.SenderOf(ctx, text)
	if err != nil {
		return control.AbuseReport{}, err
	}
	domains, _ := d.Mxs.Ours()
	return d.Core.Reporter.WriteSpam(ctx, source, at, complaints.ForOutside(text, domains), to, time.Now())
}

// SendReport answers `report --send`.
func (d *Server) SendReport(ctx context.Context, who, name string) (control.AbuseReport, error) {
	return d.Core.Reporter.Send(ctx, who, name, time.Now())
}

// Complain answers `complain`.
func (d *Server) Complain(ctx context.Context, who string, r control.Complaint) (control.Complained, error) {
	return d.Complaints.Complain(ctx, who, r)
}
