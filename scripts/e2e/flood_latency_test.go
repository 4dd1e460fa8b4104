//go:build linux

package e2e

import (
	"context"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/mxshield/mxshield/scripts/lab"
)

const (
	floodDuration    = 20 * time.Second
	floodClientCount = 300
	// mailServerProcesses is the process limit of the MTA, which equals Postfix's default.
	mailServerProcesses = 100
)

// manySitesPrefix contains 16,384 networks of size /48, the usual allocation for one site.
var manySitesPrefix = netip.MustParsePrefix("2001:db8:8000::/34")

// floodScenario describes a flood on a mail server. None of its clients is blocked at the start.
type floodScenario struct {
	attack     attack
	sources    int    // number of attacking addresses; 0 for a pure SYN flood
	ipv6Spread string // "" for IPv4, "one48" for a single /48, "many48" for as many /48s as possible
}

// name returns the identifier by which MXSHIELD_FIRE selects the scenario.
func (f floodScenario) name() string {
	parts := []string{f.attack.name}
	if f.sources > 0 {
		parts = append(parts, fmt.Sprint(f.sources))
	}
	if f.ipv6Spread != "" {
		parts = append(parts, f.ipv6Spread)
	}
	return strings.Join(parts, "-")
}

func (f floodScenario) description() string {
	s := f.attack.description
	if f.sources > 0 {
		s += ", " + formatThousands(f.sources) + " IP addresses"
	}
	return s + map[string]string{"one48": ", IPv6 in one /48", "many48": ", IPv6 in many /48s"}[f.ipv6Spread]
}

func (f floodScenario) target() netip.AddrPort {
	if f.ipv6Spread != "" {
		return mxAddr6
	}
	return mxAddr
}

func (f floodScenario) addresses() []netip.Addr {
	switch f.ipv6Spread {
	case "":
		return lab.Sources(lab.Attack4, f.sources)
	case "one48":
		return lab.Sources(lab.Attack6, f.sources)
	}
	out := make([]netip.Addr, f.sources)
	for i := range out {
		b := manySitesPrefix.Addr().As16()
		b[4] |= byte(i >> 8 & 0x3f)
		b[5], b[7], b[15] = byte(i), byte(i>>14), 1
		out[i] = netip.AddrFrom16(b)
	}
	return out
}

func floodScenarios() (all []floodScenario) {
	for _, a := range attacks {
		for _, n := range []int{254, 4094, 60000} {
			all = append(all, floodScenario{a, n, ""})
		}
	}
	for _, n := range []int{4094, 60000} {
		all = append(all, floodScenario{attacks[0], n, "many48"}, floodScenario{attacks[0], n, "one48"})
	}
	return append(all, floodScenario{spoofedSYNAttack, 0, ""}, floodScenario{spoofedSYNAttack, 0, "many48"}, floodScenario{spoofedSYNAndDictionaryAttack, 4094, ""})
}

// selectScenarios returns the scenarios whose name contains one of the comma-separated parts. The value "all" selects
// every scenario, and "headline" the three main ones.
func selectScenarios(parts string) []floodScenario {
	switch parts {
	case "headline":
		return []floodScenario{{attacks[0], 254, ""}, {attacks[0], 4094, ""}, {attacks[2], 4094, ""}}
	case "all":
		return floodScenarios()
	}
	return slices.DeleteFunc(floodScenarios(), func(f floodScenario) bool {
		return !slices.ContainsFunc(strings.Split(parts, ","), func(p string) bool { return strings.Contains(f.name(), p) })
	})
}

// TestMailLatencyDuringFlood measures the delivery latency of legitimate mail during a flood, with each defense. It
// fails only if a defense or an attack does not work on this machine, and asserts nothing about the latencies. See
// TestFloodDelaysOnlyUnknownClients for the functional test.
func TestMailLatencyDuringFlood(t *testing.T) {
	if os.Getenv("MXSHIELD_FIRE") == "" {
		t.Skip("skipped: make bench-flood runs it")
	}
	if postfixRoot == "" {
		t.Skip("skipped: " + skipReason)
	}
	which := selectScenarios(os.Getenv("MXSHIELD_FIRE"))
	if len(which) == 0 {
		var names []string
		for _, f := range floodScenarios() {
			names = append(names, f.name())
		}
		t.Fatalf("%q matches no scenario; the scenarios are: %s", os.Getenv("MXSHIELD_FIRE"), strings.Join(names, " "))
	}
	var table []*floodResult
	between := selectDefenses(os.Getenv("MXSHIELD_SHIELDS"))
	for _, f := range which {
		for _, s := range between {
			t.Run(f.name()+"/"+s.name, func(t *testing.T) {
				res := runFloodScenario(t, f, s)
				t.Log(res)
				if !t.Failed() {
					table = append(table, res)
				}
			})
		}
	}
	// Print the tables directly, because t.Log would indent them.
	fmt.Printf("\nMail latency of known senders and unknown clients (median / p90, in ms):\n\n%s\nKnown senders over the whole flood:\n\n%s\n", formatMarkdownTable(table), formatSummaryTable(table, between))
}

// runFloodScenario sets up a mail host with the defense s, floods it as f describes, and returns the measurements.
func runFloodScenario(t *testing.T, f floodScenario, s defense) *floodResult {
	l, err := lab.New()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := l.Close(); err != nil {
			t.Error(err)
		}
	})
	top, err := l.StandardTopology()
	if err == nil {
		err = top.Net.AddLocalRoute(manySitesPrefix)
	}
	if err != nil {
		t.Fatal(err)
	}
	r := newRigOnHost(t, top, 0, l.Dir(), s.config)
	if o := (lab.Options{AuthOnMX: true, TLS: true, ProcessLimit: mailServerProcesses}); s.inContainer {
		r.startPostfixInContainer(l, "postfix", o)
		r.publishPort(25, 0, 25)
		r.publishPort(587, 0, 587)
		r.writeConfig(s.config + "logs: [{file: " + r.mta.LogPath() + "}]\n")
		r.serveHookSocket("")
	} else {
		r.startPostfix(o)
	}
	guesser, forged := netip.MustParseAddr("198.18.255.250"), lab.Spoofed4
	if f.ipv6Spread != "" {
		guesser, forged = netip.MustParseAddr("2001:db8:bad:ffff::1"), lab.Spoofed6
	}
	if f.attack.spoofedSYNRate > 0 {
		r.verifySpoofedSYNsArrive(forged, f.target())
	}
	g := s.start(r)
	if s.name != "none" {
		r.verifyDefenseBlocks(guesser, f.target())
	}
	if r.agent != nil {
		if f.ipv6Spread != "" {
			lab.SendLegitimateMail(t.Context(), top.Net, lab.Legitimate6, mxAddr6, lab.LegitimateOptions{Talk: longTimeouts, Messages: 10})
		}
		r.makeKnownSender()
		r.kill() // the agent loads its known senders at startup
		r.start()
	}
	res := newFloodResult(f, s)
	load, _ := os.ReadFile("/proc/loadavg")
	res.loadBefore, _, _ = strings.Cut(string(load), " ")
	r.runFlood(f, forged, res, r.startCPUAccounting(g, res))
	if s.name != "none" || f.attack.session == nil {
		return res
	}
	if res.totalAttackSessions() == 0 || res.peakProcesses < mailServerProcesses/5 {
		t.Errorf("the attack is too weak: %d sessions were served, by up to %d of %d processes; other work took %.1f cores",
			res.totalAttackSessions(), res.peakProcesses, mailServerProcesses, res.otherCPU)
	}
	return res
}

// postfixUsage returns the resource usage of Postfix, or the zero value if the rig runs another MTA.
func (r *rig) postfixUsage() (u lab.Usage, err error) {
	if p, ok := r.mta.(*lab.Postfix); ok {
		return p.Usage()
	}
	return u, nil
}

// startCPUAccounting starts measuring the CPU usage of the defense, the MTA and the rest of the machine. The returned
// function ends the measurement and stores the result in res.
func (r *rig) startCPUAccounting(g runningDefense, res *floodResult) (end func()) {
	r.t.Helper()
	type used struct{ defense, mail, self, machine time.Duration }
	read := func() (u used) {
		defenseCPU, err := g.cpuTime()
		if err != nil {
			r.t.Fatal(err)
		}
		mail, err := r.postfixUsage()
		if err != nil {
			r.t.Fatal(err)
		}
		machine, err := lab.MachineCPU()
		if err != nil {
			r.t.Fatal(err)
		}
		var self syscall.Rusage
		if err := syscall.Getrusage(syscall.RUSAGE_SELF, &self); err != nil {
			r.t.Fatal(err)
		}
		return used{defenseCPU, mail.CPU, time.Duration(self.Utime.Nano() + self.Stime.Nano()), machine}
	}
	startTime, before := time.Now(), read()
	return func() {
		after, seconds := read(), time.Since(startTime).Seconds()
		res.defenseCPU = (after.defense - before.defense).Seconds() / seconds
		res.mailCPU = (after.mail - before.mail).Seconds() / seconds
		own := after.defense - before.defense + after.mail - before.mail + after.self - before.self
		res.otherCPU = max(0, (after.machine-before.machine-own).Seconds()/seconds)
		res.blocks, res.falsePositives = g.countBlocks()
		if res.blocks > 100 && res.defenseCPU == 0 {
			r.t.Errorf("the defense made %d blocks without CPU time, so the wrong process was measured", res.blocks)
		}
	}
}

// runFlood runs the attackers and the legitimate senders. It calls ended when the attack stops, and returns when every
// message has been delivered or has failed.
func (r *rig) runFlood(f floodScenario, forged netip.Prefix, res *floodResult, ended func()) {
	ctx, cancel := context.WithTimeout(r.t.Context(), floodDuration)
	defer cancel()
	// Legitimate senders do not disconnect before this deadline, because fail2ban would treat that as an attack. Real
	// MTAs wait five minutes for a greeting.
	queue, cancel := context.WithTimeout(r.t.Context(), floodDuration+waitTimeout)
	defer cancel()
	startTime := time.Now()
	var all sync.WaitGroup
	defer all.Wait()
	if f.attack.spoofedSYNRate > 0 {
		all.Go(func() {
			if _, err := r.topology.Net.SendSpoofedSYNs(ctx, forged, f.target(), f.attack.spoofedSYNRate); err != nil {
				r.t.Error(err)
			}
		})
	}
	if f.attack.session != nil {
		r.startFloodClients(ctx, f, &all, func() { res.recordAttackSession(time.Since(startTime)) })
	}
	all.Go(func() {
		for ctx.Err() == nil {
			if u, err := r.postfixUsage(); err == nil {
				res.peakProcesses = max(res.peakProcesses, u.SMTPD)
			}
			time.Sleep(500 * time.Millisecond)
		}
	})
	// Deliveries that are in progress when the flood ends continue, as they would from an MTA's queue.
	send := func(to *deliveryHistory, interval time.Duration, mx netip.AddrPort, from []netip.Addr) {
		for i := 0; ; i++ {
			select {
			case <-ctx.Done():
				return
			case <-time.After(time.Until(startTime.Add(time.Duration(i) * interval))):
			}
			all.Go(func() {
				since, took := time.Since(startTime), time.Duration(-1)
				x := lab.SendLegitimateMail(queue, r.topology.Net, from[i%len(from)], mx, lab.LegitimateOptions{Talk: lab.Talk{Connect: waitTimeout, Reply: 5 * time.Minute}})
				if x.Accepted == 1 {
					took = x.Latencies[0]
				} else {
					res.recordLoss(x.Result)
				}
				to.add(since, took)
			})
		}
	}
	// The MTA has a separate accept queue for each address family, so all clients use the same family.
	known, unknown := lab.Legitimate4, lab.Sources(lab.Senders4, 250)
	if f.ipv6Spread != "" {
		known, unknown = lab.Legitimate6, lab.Sources(lab.Senders6, 251)[1:] // skip the known sender's /64
	}
	all.Go(func() { send(&res.known, 100*time.Millisecond, f.target(), []netip.Addr{known}) })
	all.Go(func() { send(&res.unknown, 200*time.Millisecond, f.target(), unknown) })
	<-ctx.Done()
	ended()
}

// startFloodClients starts the attacking clients. Every session uses the next source address.
func (r *rig) startFloodClients(ctx context.Context, f floodScenario, all *sync.WaitGroup, served func()) {
	sources := f.addresses()
	var next atomic.Int64
	for range floodClientCount {
		all.Go(func() {
			for ctx.Err() == nil {
				startTime, ok := time.Now(), false
				from := sources[int(next.Add(1))%len(sources)]
				f.attack.session(ctx, floodClient{host: r.topology.Net, from: from, to: f.target(), onServed: func() { ok = true; served() }})
				if !ok {
					// fail2ban rejects connections, whereas mxshield drops them. A rejected client waits as long as a
					// dropped one, because fast retries would take CPU time away from fail2ban and the MTA.
					select {
					case <-ctx.Done():
					case <-time.After(time.Until(startTime.Add(2 * time.Second))):
					}
				}
			}
		})
	}
}

// recordLoss counts an undelivered message under the cause of its failure.
func (f *floodResult) recordLoss(r lab.Result) {
	f.mu.Lock()
	defer f.mu.Unlock()
	switch {
	case r.Refused+r.Ended+r.ConnectErrors > 0:
		f.disconnected++
	case r.Blocked():
		f.timedOut++
	default: // the run ended first
		f.stillPending++
	}
}

func (f *floodResult) recordAttackSession(since time.Duration) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.attackSessions[min(int(since/reportWindow), len(f.attackSessions)-1)]++
}
