package datapath

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/lib/hint"
	"github.com/mxshield/mxshield/agent/parse/maillog"
	"github.com/mxshield/mxshield/bpf"
)

// This file lets the agent check that it really protects the mail server. It collects the input of three detectors, and
// turns their results into warnings and repairs:
//
//   - The BypassDetector finds blocked clients in the log, interfaces whose packets the BPF program does not see, and
//     logs without a recognized line.
//   - The lossDetector finds network drivers that lose packets because of native XDP.
//   - The logMonitor finds logs that have stopped.

// SelfCheckInterval is how often the packet counters of the interfaces are compared with those of the BPF program. The
// BypassDetector assumes one sample per minute.
const SelfCheckInterval = time.Minute

// SelfCheck feeds log statistics, sessions and packet counters to the detectors, and acts on their results.
type SelfCheck struct {
	opts       *Options
	attachment *Attachment
	logs       logMonitor

	// namesSubmission is set once Postfix has logged a connection under the syslog_name of a submission service. Its
	// other connections are then known to be on an MX port.
	namesSubmission atomic.Bool

	mu       sync.Mutex
	detector BypassDetector // guarded by mu
	losses   lossDetector   // guarded by mu
}

// withLock runs f with s.mu held. It releases the lock even if f panics, so that the rest of the agent keeps running.
func (s *SelfCheck) withLock(f func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	f()
}

// CountLines records that a log input delivered some lines, and what they prove together.
func (s *SelfCheck) CountLines(input string, lines int, coverage maillog.Coverage) {
	s.logs.observeLines(coverage)
	s.withLock(func() { s.detector.CountLines(input, lines, coverage.Has(maillog.CoversMail), time.Now()) })
}

// ExpectNoMailboxLines records that an earlier run has read the log of an IMAP server that does not log its sessions.
func (s *SelfCheck) ExpectNoMailboxLines() { s.logs.observeLines(maillog.OmitsMailboxes) }

// ObserveSession records an event from the log. A connect event from a blocked source means that packets bypass the BPF
// program, unless the source is in a trial, which lets some of its connections pass. So does a guess of a blocked
// source if the filter has counted none of its packets.
//
// That check is skipped if the config excludes some of this host's addresses from protection, because the log does not
// show whether the client connected to one of them.
func (s *SelfCheck) ObserveSession(e *maillog.Event, inTrial bool, now time.Time) {
	s.logs.observeEvent(e)
	if e.MTA == maillog.Postfix && e.Kind == maillog.Connect && e.Submission {
		s.namesSubmission.Store(true)
	}

	isGuess := isGuessWithoutConnect(e)
	if inTrial || (e.Kind != maillog.Connect && !isGuess) || s.opts.Shield == nil {
		return
	}
	isRecent := now.Sub(e.Time).Abs() <= time.Minute
	if !isRecent || s.attachment.OffMarker() != nil || len(s.opts.Ports.Exempt) > 0 {
		return
	}

	// The source must be blocked on this port, and the kernel must have that block.
	scope := block.ScopeMX
	if e.Submission || e.Kind == maillog.AuthFailure { // the log may not show the port of a login
		scope = block.ScopeSubmission
	}
	decision := s.opts.Table.Decide(netip.PrefixFrom(e.Source, e.Source.BitLen()), now)
	isBlocked := decision.Drop && decision.By != nil && decision.Scope&scope != 0
	if !isBlocked || decision.Unenforced != "" {
		return
	}

	// The block has been in effect since its last change, which may have closed this port, or since the shield was last
	// switched on.
	blockedSince := decision.By.Stamp.Time()
	if activated := *s.attachment.activatedAt.Load(); activated.After(blockedSince) {
		blockedSince = activated
	}
	if e.Time.Sub(blockedSince) < inFlightGrace {
		return
	}

	// These checks query the kernel, so they come last.
	if isGuess && !s.isUnexplainedGuess(e.Time, blockedSince, &decision) {
		return
	}
	showsService := e.MTA == maillog.Postfix && s.namesSubmission.Load()
	if !showsService && s.leavesPortOpen(&decision) {
		return
	}
	s.withLock(func() {
		s.detector.ObserveSession(e.Source, e.Time, func() string { return s.describePath(e.Source) })
	})
}

// inFlightGrace is the time after a block during which a new session of the source is not reported as bypassing the
// block, because its TCP handshake may have started earlier.
const inFlightGrace = 10 * time.Second

// guessGrace is the time after a block in which the mail server may still reject commands that it has received before.
// Exim works through pipelined recipients even after the client has left, and each callout can take seconds.
const guessGrace = 15 * time.Minute

// isGuessWithoutConnect reports whether Exim or Sendmail has just rejected a recipient or a login. By default, they log
// no connections, so nothing else shows that a blocked source is back.
func isGuessWithoutConnect(e *maillog.Event) bool {
	isBounce := e.RevokesDelivery || e.Pending != 0 || e.QueuedSeconds != 0
	isGuess := e.Kind == maillog.AuthFailure || (e.Kind == maillog.UnknownRecipient && !isBounce)
	return isGuess && (e.MTA == maillog.Exim || e.MTA == maillog.Sendmail)
}

// isUnexplainedGuess reports whether a working filter would have prevented a guess that was logged at the given time.
func (s *SelfCheck) isUnexplainedGuess(at, blockedSince time.Time, decision *block.Decision) bool {
	if at.Sub(blockedSince) < guessGrace {
		return false
	}

	// The count includes the packets of a trial and of a session that is being closed, whose rejections can be late.
	rule, found, err := s.opts.Shield.Lookup(decision.By.Prefix)
	return err == nil && found && rule.Drops == 0
}

// leavesPortOpen reports whether a blocked client may still reach a server on a submission port.
func (s *SelfCheck) leavesPortOpen(decision *block.Decision) bool {
	if decision.Scope == block.ScopeAll {
		return false
	}
	hasListener, err := s.opts.Sessions.HasListener(s.opts.Ports.Submission)
	return err != nil || hasListener
}

// describePath tells the operator how the blocked client a probably reaches the mail server. Most logs do not show the
// port or address to which a client connected, so it names every unprotected listener.
func (s *SelfCheck) describePath(a netip.Addr) string {
	causes := append(s.opts.Unprotected(), s.describeRoute(a))
	return strings.Join(causes, "; if that is not the cause: ")
}

// describeRoute returns a sentence for the operator about how packets from address a probably reach this host. It
// assumes that they arrive on the interface that the route to a uses.
func (s *SelfCheck) describeRoute(a netip.Addr) string {
	routes, err := netlink.RouteGet(a.AsSlice())
	if err != nil || len(routes) == 0 {
		return "there is no route back to these clients, " +
			"so a proxy in front of this host is probably forwarding their connections"
	}
	link, err := netlink.LinkByIndex(routes[0].LinkIndex)
	if err != nil {
		return "the incoming interface cannot be determined"
	}

	name := link.Attrs().Name
	attachments, _ := s.opts.Shield.Attachments()
	isProtected := func(name string) bool {
		return slices.ContainsFunc(attachments, func(on bpf.Attachment) bool { return on.Interface == name })
	}

	port := bridgePort(routes[0], a)
	if port != "" && !isProtected(port) {
		return fmt.Sprintf("they arrive on %s, a port of the bridge %s, where br_netfilter can redirect them "+
			"before they are filtered; add %[1]s to `interfaces` in the config; "+
			"if that is not the cause: they probably arrive through a proxy or load balancer", port, name)
	}

	name = cmp.Or(port, name)
	if isProtected(name) {
		return fmt.Sprintf("%s is protected, so they probably arrive through a proxy or load balancer "+
			"whose IP address is not logged, or on an interface that is missing from `interfaces`", name)
	}
	return fmt.Sprintf("they arrive on %s, which is not protected; add it to `interfaces` in the config", name)
}

// bridgePort returns the name of the bridge port behind which the next hop of the route to a lies. It returns "" if the
// route's interface is not a bridge, or if the port is unknown.
func bridgePort(route netlink.Route, a netip.Addr) string {
	nextHop := route.Gw
	if nextHop == nil {
		nextHop = a.AsSlice()
	}
	neighbors, _ := netlink.NeighList(route.LinkIndex, netlink.FAMILY_ALL)
	i := slices.IndexFunc(neighbors, func(n netlink.Neigh) bool { return n.IP.Equal(nextHop) })
	if i < 0 {
		return ""
	}

	forwarding, _ := netlink.NeighList(0, unix.AF_BRIDGE)
	for _, entry := range forwarding {
		if entry.MasterIndex != route.LinkIndex || !slices.Equal(entry.HardwareAddr, neighbors[i].HardwareAddr) {
			continue
		}
		if port, err := netlink.LinkByIndex(entry.LinkIndex); err == nil {
			return port.Attrs().Name
		}
	}
	return ""
}

// CompareCounters compares the packet counters of the interfaces with those of the BPF program. If the program no
// longer sees packets, it is reattached, if necessary in another attach mode. If a driver loses packets with native
// XDP, the program is moved to another attach mode too.
func (s *SelfCheck) CompareCounters() {
	if s.opts.Shield == nil || s.attachment.OffMarker() != nil {
		return
	}
	s.checkDriverDrops()

	counts, err := s.readCounters()
	if err != nil {
		s.opts.Log.Debug("cannot read the packet counters", "error", err)
		return
	}

	var remedy Remedy
	var interfaces []string
	s.withLock(func() {
		// The filter cannot see what the driver drops. Reattaching it would only restart the detection of that loss.
		for _, name := range s.losses.losing {
			delete(counts.Received, name)
		}
		remedy, interfaces = s.detector.ObserveCounters(time.Now(), counts)
	})

	switch remedy {
	case Reattach:
		s.opts.Log.Warn("the eBPF filter sees no incoming packets; reattaching it", "interfaces", hint.List(interfaces))
	case SwitchAttachMode:
		s.opts.Log.Warn("the eBPF filter still sees no incoming packets; switching from native XDP "+
			"to another attach mode, unless the config requires native XDP", "interfaces", hint.List(interfaces))
		s.opts.Shield.LeaveNative(interfaces)
	default:
		return
	}
	s.attachment.Reattach(interfaces)
}

// checkDriverDrops stops using native XDP on the interfaces whose driver keeps dropping packets that the filter did
// not.
func (s *SelfCheck) checkDriverDrops() {
	samples, err := s.readDropSamples()
	if err != nil {
		s.opts.Log.Debug("cannot read the drop counters", "error", err)
		return
	}

	var lossy []string
	s.withLock(func() { lossy = s.losses.observe(time.Now(), samples) })
	if lossy != nil {
		s.opts.Shield.LeaveNative(lossy)
		s.attachment.Rescan()
	}
}

// readDropSamples reads the drop counters of each interface with native XDP.
func (s *SelfCheck) readDropSamples() (map[string]dropSample, error) {
	attachments, err := s.opts.Shield.Attachments()
	if err != nil {
		return nil, err
	}

	samples := map[string]dropSample{}
	for _, a := range attachments {
		if a.Mode != bpf.Native {
			continue
		}
		byDriver, err := bpf.DriverDrops(a.Interface)
		if err != nil {
			return nil, err
		}
		counters, err := s.opts.Shield.Counters()
		if err != nil {
			return nil, err
		}

		sample := dropSample{
			linkID:   a.LinkID,
			byDriver: byDriver,
			byFilter: counters.Drops(),
			packets:  counters.Packets(),
		}
		if mayBreakChecksums(a.Interface) {
			sample.checksumErrors, err = s.opts.Sessions.ChecksumErrors()
			if err != nil {
				return nil, err
			}
		}
		samples[a.Interface] = sample
	}
	return samples, nil
}

// readCounters reads the packet counters of the BPF program and of the protected interfaces.
func (s *SelfCheck) readCounters() (counts PacketCounts, err error) {
	counters, err := s.opts.Shield.Counters()
	if err != nil {
		return counts, err
	}
	// A driver may put the headers where the program cannot read them. Such packets do not count as seen.
	counts.Processed = counters.Packets() - counters[bpf.PassTruncated]

	attachments, err := s.opts.Shield.Attachments()
	if err != nil {
		return counts, err
	}
	counts.Received = map[string]uint64{}
	for _, a := range attachments {
		dev, err := netlink.LinkByIndex(a.Index)
		if err != nil {
			return counts, err
		}
		if stats := dev.Attrs().Statistics; stats != nil {
			counts.Received[a.Interface] = stats.RxPackets
		}
		if a.Mode == bpf.Native {
			counts.NativeInterfaces = append(counts.NativeInterfaces, a.Interface)
		}
	}
	return counts, nil
}

// UpdateWarnings publishes the current warnings in the status and the log. It must be called every few seconds, and not
// concurrently with itself or Close.
func (s *SelfCheck) UpdateWarnings(now time.Time) {
	var all map[string]string
	s.withLock(func() {
		all = s.detector.Warnings(now)
		if text := s.losses.warning(); text != "" {
			all["driver"] = text
		}
	})

	hasStopped, lacksLogins := s.logs.check(now)
	if hasStopped {
		all["silent"] = silentLogWarning
	}
	if lacksLogins {
		all["logins"] = unseenLoginsWarning
	}
	s.opts.Warnings.WarnAll("blind ", all) // the prefix of the warnings' keys
}

// Close releases the sockets that UpdateWarnings has opened.
func (s *SelfCheck) Close() { s.logs.stopWatching() }
