package api

import (
	"fmt"
	"maps"
	"os"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/hint"
	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/detect/allowlist"
	"github.com/mxshield/mxshield/agent/internal/detect/dnsallow"
	"github.com/mxshield/mxshield/agent/internal/detect/score"
	"github.com/mxshield/mxshield/agent/internal/enforce/datapath"
	"github.com/mxshield/mxshield/agent/internal/health"
	"github.com/mxshield/mxshield/agent/internal/pipeline"
	"github.com/mxshield/mxshield/bpf"
)

// StatusOptions holds the dependencies of StatusHandler.
type StatusOptions struct {
	Config     *config.Config
	Node       string
	Started    time.Time
	Settings   control.Settings
	Warnings   *health.Warnings
	Panics     *health.Panics
	Table      *block.Table
	Shield     *bpf.Shield // nil in a dry run
	Attachment *datapath.Attachment
	Pipeline   *pipeline.Pipeline
	Registry   *allowlist.Registry
	Watchers   *Watchers
	Sections   []Section
}

// StatusHandler collects the status of all components.
type StatusHandler struct{ o StatusOptions }

// NewStatusHandler returns a handler that uses the components in o.
func NewStatusHandler(o StatusOptions) *StatusHandler { return &StatusHandler{o} }

// Status answers `status`.
func (h *StatusHandler) Status() control.Status {
	s := h.Figures()
	now := time.Now()
	blocks, _ := h.o.Table.List(block.Query{Limit: 10_000}, now) // this walks over the table, which is too slow for every scrape
	h.o.Pipeline.WithScores(func(scorer *score.Scorer) {
		for _, b := range blocks {
			oneSource := b.Prefix.Bits() >= h.o.Config.SourceOf(b.Prefix.Addr()).Bits()
			if a, ok := scorer.Lookup(b.Prefix.Addr(), now); ok && (b.Automatic() || b.Kind == block.Block && oneSource) && a.Evidence.Accepted > 0 {
				s.Accepted++
			}
		}
	})
	return s
}

// Figures collects the status without its slow part, a walk over the block table.
func (h *StatusHandler) Figures() control.Status {
	s, _ := h.Collect()
	return s
}

// Collect is figures, with the keys of the warnings.
func (h *StatusHandler) Collect() (control.Status, map[string]string) {
	now := time.Now()
	s := control.Status{
		Version: control.Version(), Node: h.o.Node, PID: os.Getpid(), Started: h.o.Started.UTC(), Now: now.UTC(), DryRun: h.o.Config.DryRun,
		Interfaces: []control.Interface{}, Packets: map[string]uint64{},
		Blocks: h.o.Table.Count(now),
		Never:  slices.DeleteFunc(h.o.Table.Never(), byName),
		Limits: limits(h.o.Config),
	}
	s.Uses = h.o.Registry.Uses(s.Never)
	warnings := map[string]string{}
	if h.o.Shield != nil {
		on, err := h.o.Shield.Attachments()
		if err != nil {
			warnings["attachments"] = "the kernel does not say where the program is attached: " + err.Error()
		}
		for _, a := range on {
			s.Interfaces = append(s.Interfaces, control.Interface{Name: a.Interface, Mode: string(a.Mode)})
			if a.Note != "" {
				s.Notes = append(s.Notes, a.Interface+": "+a.Note)
			}
		}
		counters, err := h.o.Shield.Counters()
		if err != nil {
			warnings["counters"] = "the packet counters cannot be read: " + err.Error()
		}
		for r, n := range counters {
			s.Packets[bpf.Reason(r).String()] = n
		}
		fills, err := h.o.Shield.Fills()
		if err != nil {
			warnings["fills"] = "the kernel does not say how full its tables are: " + err.Error()
		}
		for _, f := range fills {
			s.Kernel = append(s.Kernel, control.KernelTable(f))
		}
		if s.SamplesLost, err = h.o.Shield.SamplesLost(); err != nil {
			warnings["samples lost"] = "the number of lost samples cannot be read: " + err.Error()
		}
	}
	h.o.Watchers.report(&s, warnings)
	for _, report := range h.o.Sections {
		h.o.Panics.Guard("status section", func() { report(&s, warnings) })
	}
	h.o.Panics.Status(&s, warnings)
	if s.Blocks.Unenforced > 0 {
		warnings["unenforced"] = fmt.Sprintf("%s not in the kernel: %s", hint.Count(s.Blocks.Unenforced, "prefix is", "prefixes are"), s.Blocks.WhyUnenforced)
	}
	settings := h.o.Settings
	if settings.NewInstallation = pipeline.NewInstallation(h.o.Pipeline.Installed(), now); settings.NewInstallation != nil {
		s.Notes = append(s.Notes, settings.NewInstallation.String())
	}
	s.Settings = &settings
	if m := h.o.Attachment.Off(); m != nil {
		off := m.Off
		s.Off = &off
	}
	maps.Copy(warnings, h.o.Warnings.All())
	for _, k := range slices.Sorted(maps.Keys(warnings)) {
		s.Warnings = append(s.Warnings, warnings[k])
	}
	return s, warnings
}

// byName reports whether a rule comes from an allow by name. A few names can have thousands of rules.
func byName(n block.Never) bool {
	return n.Sender && dnsallow.Named(n.Rule)
}

// limits is what status says of them; nil if there are none.
func limits(cfg *config.Config) *control.Limits {
	l := cfg.Limits
	if l.SYNPerSource == 0 && l.SYNTotal == 0 || cfg.DryRun {
		return nil
	}
	return &control.Limits{
		SYNPerSource: l.SYNPerSource, SourceBurst: l.SYNPerSource * bpf.SourceBurst,
		SYNTotal: l.SYNTotal, TotalBurst: l.SYNTotal * bpf.TotalBurst,
	}
}

// A Section adds what one component knows to the status. It is called without any lock held.
type Section = func(s *control.Status, warnings map[string]string)
