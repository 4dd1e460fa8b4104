package datapath

import (
	"fmt"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/vishvananda/netlink"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/enforce/sessions"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
	"github.com/mxshield/mxshield/bpf"
)

// This file collects data for blind.go, which notices that the agent reads no events, or that packets bypass the program.

// BlindEvery is how often the totals are compared. blind.go counts in minutes.
const BlindEvery = time.Minute

// SelfCheck collects what blind.go compares.
type SelfCheck struct {
	o      *Options
	power  *Attachment
	ports  *Ports
	rested time.Time // when to look for clients again; only the housekeeper uses it

	mu    sync.Mutex
	watch BypassDetector // guarded by mu
}

// locked runs f with the lock held. If f panics, the lock is released, so that the rest of the agent continues.
func (s *SelfCheck) locked(f func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	f()
}

// Lines counts the lines of an input, and how many of them were events.
func (s *SelfCheck) Lines(input string, lines, events int) {
	s.locked(func() { s.watch.Line(input, lines, events) })
}

// Session checks a session that the log reports: if its source is blocked, packets bypass the program. With exempt local
// addresses this proves nothing, because no log names the local address.
func (s *SelfCheck) Session(e *maillog.Event, now time.Time) {
	if e.Kind != maillog.Connect || s.o.Shield == nil || s.power.Off() != nil || len(s.o.Config.Exempt) > 0 || now.Sub(e.Time).Abs() > time.Minute {
		return
	}
	on := s.o.Table.Decide(netip.PrefixFrom(e.Source, e.Source.BitLen()), now)
	scope := block.ScopeMX
	if e.Submission {
		scope = block.ScopeSubmission
	}
	if !on.Drop || on.By == nil || on.Scope&scope == 0 || on.Unenforced != "" {
		return
	}
	since := on.By.Since
	if on := s.power.since(); on.After(since) {
		since = on
	}
	s.locked(func() { s.watch.Session(e.Source, e.Time, since, func() string { return s.wayOf(e.Source) }) })
}

// wayOf explains how the packets of a source probably arrive: over the interface that our route to the source uses.
func (s *SelfCheck) wayOf(a netip.Addr) string {
	routes, err := netlink.RouteGet(a.AsSlice())
	if err != nil || len(routes) == 0 {
		return "there is no route back to them: something in front of this host passes them on under their addresses"
	}
	link, err := netlink.LinkByIndex(routes[0].LinkIndex)
	if err != nil {
		return "how they come in cannot be told"
	}
	name := link.Attrs().Name
	if on, err := s.o.Shield.Attachments(); err == nil && slices.ContainsFunc(on, func(a bpf.Attachment) bool { return a.Interface == name }) {
		return fmt.Sprintf("%s is shielded, so their packets come another way: a proxy or load balancer whose address is not in the log, or an interface that is not under `interfaces`", name)
	}
	return fmt.Sprintf("they come in over %s, which is not shielded: name it under `interfaces`", name)
}

// Compare compares the totals. If the program no longer sees packets, it is attached again, or in another way.
func (s *SelfCheck) Compare() {
	if s.o.Shield == nil || s.power.Off() != nil {
		return
	}
	c, err := s.totals()
	if err != nil {
		s.o.Log.Debug("compare what the kernel counts", "error", err)
		return
	}
	var cure Cure
	var where []string
	s.locked(func() { cure, where = s.watch.Minute(time.Now(), c) })
	switch cure {
	case AttachAnew:
		s.o.Log.Warn("packets arrive and the program in the kernel sees none: it is attached anew", "interfaces", where)
	case AttachElse:
		s.o.Log.Warn("packets arrive and the program in the kernel sees none, again: it is attached in another way than native XDP, unless the config wants that", "interfaces", where)
		s.o.Shield.LeaveNative(where)
	default:
		return
	}
	s.power.AttachAnew(where)
}

// lookForClients finds out who is connected to the mail server while no log reports anything. It does nothing if the config
// says that no logs are read.
func (s *SelfCheck) lookForClients(now time.Time) {
	if s.o.Config.NoLogs {
		return
	}
	quiet, events := false, s.o.Events()
	s.locked(func() { quiet = s.watch.Quiet(events) })
	if !quiet || now.Before(s.rested) {
		return
	}
	began := time.Now()
	defer func() { s.rested = now.Add(20 * time.Since(began)) }() // with thousands of connections this is slow, so it must be rare
	all, err := sessions.Clients(s.ports.possible())
	if err != nil {
		s.o.Log.Debug("ask the kernel for the mail server's clients", "error", err)
		return
	}
	more, err := sessions.Forwarded(s.ports.possible())
	if err != nil { // some kernels do not support this
		s.o.Log.Debug("ask the kernel for the clients of containers", "error", err)
	}
	all = append(all, more...)
	all = slices.DeleteFunc(all, func(c sessions.Client) bool { return s.o.Talks(c.Peer.Addr()) })
	list := make([]Client, len(all))
	for i, c := range all {
		list[i] = Client(c)
	}
	s.locked(func() { s.watch.Clients(now, list) })
}

// Tell shows the warnings of blind.go in status and in the log.
func (s *SelfCheck) Tell(now time.Time) {
	var all map[string]string
	s.lookForClients(now)
	s.locked(func() { all = s.watch.Warnings(now) })
	s.o.Warnings.WarnAll("blind ", all)
}

// totals reads the totals from the kernel.
func (s *SelfCheck) totals() (c Counts, err error) {
	counters, err := s.o.Shield.Counters()
	if err != nil {
		return c, err
	}
	for _, n := range counters {
		c.Counted += n
	}
	on, err := s.o.Shield.Attachments()
	if err != nil {
		return c, err
	}
	c.Arrived = map[string]uint64{}
	for _, a := range on {
		dev, err := netlink.LinkByIndex(a.Index)
		if err != nil {
			return c, err
		}
		if s := dev.Attrs().Statistics; s != nil {
			c.Arrived[a.Interface] = s.RxPackets
		}
		if a.Mode == bpf.Native {
			c.Native = append(c.Native, a.Interface)
		}
	}
	return c, nil
}
