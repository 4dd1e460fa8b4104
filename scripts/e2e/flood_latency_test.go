//go:build linux

package e2e

import (
	"context"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/mxshield/mxshield/scripts/lab"
)

const (
	floodDuration = 15 * time.Second
	// drainTimeout is how long deliveries may continue after the flood. It covers postscreen's greet wait and the next
	// retransmission of a SYN that was dropped during the flood.
	drainTimeout     = 10 * time.Second
	floodClientCount = 300
	// There are several known senders, so that none reaches Postfix's or mxshield's limit of sessions per client.
	knownSenderCount = 5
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

// legitimateSenders returns the known senders and the unknown legitimate clients. They use the attackers' address
// family, because the MTA has a separate accept queue for each.
func (f floodScenario) legitimateSenders() (known, unknown []netip.Addr) {
	all := lab.Sources(lab.Senders4, 250)
	if f.ipv6Spread != "" {
		all = lab.Sources(lab.Senders6, 250)
	}
	return all[:knownSenderCount], all[knownSenderCount:]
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
// every scenario, and "headline" the four main ones.
func selectScenarios(parts string) []floodScenario {
	switch parts {
	case "headline":
		return []floodScenario{{attacks[0], 254, ""}, {attacks[0], 4094, ""}, {attacks[2], 4094, ""}, {attacks[4], 4094, ""}}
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
	if len(between) == 0 {
		t.Fatalf("%q matches no defense; the defenses are: %s", os.Getenv("MXSHIELD_SHIELDS"), strings.Join(defenseNames(), "; "))
	}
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
	// Print the table directly, because t.Log would indent it.
	fmt.Printf("\n%s\n", formatMarkdownTable(table))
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
	if o := postfixOptionsForFlood(f, s); s.inContainer {
		r.startPostfixInContainer(l, "postfix", o)
		r.publishPort(25, 0, 25)
		r.publishPort(587, 0, 587)
		r.writeConfig(s.config + "logs: [{file: " + r.mta.LogPath() + "}]\n")
		r.serveHookSocket("")
	} else {
		r.startPostfix(o)
	}
	guesser, spambot, forged := netip.MustParseAddr("198.18.255.250"), netip.MustParseAddr("198.18.255.251"), lab.Spoofed4
	if f.ipv6Spread != "" {
		guesser, spambot, forged = netip.MustParseAddr("2001:db8:bad:ffff::1"), netip.MustParseAddr("2001:db8:bad:fffe::1"), lab.Spoofed6
	}
	if f.attack.spoofedSYNRate > 0 {
		r.verifySpoofedSYNsArrive(forged, f.target())
	}
	if s.postscreen || f.attack.listed {
		list := listings{mtaDNSBL: {}}
		if f.attack.listed {
			list[mtaDNSBL] = listedAs("127.0.0.2", f.addresses()...)
		}
		r.serveDNSBLs(list.code)
	}
	g := s.start(r)
	// These steps run concurrently, because each waits for postscreen's tests.
	var setup sync.WaitGroup
	defer setup.Wait()
	setup.Go(func() { r.deliverFromKnownSenders(f) })
	if g.countBlocks != nil {
		r.verifyDefenseBlocks(guesser, f.target())
	}
	setup.Wait()
	if s.postscreen {
		r.verifyPostscreen(f, spambot)
	}
	if r.agent != nil {
		r.loadKnownSenders()
	}
	res := newFloodResult(f, s)
	load, _ := os.ReadFile("/proc/loadavg")
	res.loadBefore, _, _ = strings.Cut(string(load), " ")
	overflows, start := r.listenOverflows(), time.Now()
	r.runFlood(f, forged, res, r.startCPUAccounting(g, res))
	res.listenOverflows = r.listenOverflows() - overflows
	if r.agent != nil {
		if status := r.status().Flood; status != nil && !status.Since.IsZero() {
			res.floodModeAfter = status.Since.Sub(start)
		}
	}
	if s.name != "none" || f.attack.session == nil {
		return res
	}
	// Postfix starts few processes for short sessions, but its accept queue still overflows.
	if res.totalAttackSessions() == 0 || res.peakProcesses < mailServerProcesses/5 && res.listenOverflows == 0 {
		t.Errorf("the attack is too weak: %d sessions were served, by up to %d of %d processes; other work took %.1f cores",
			res.totalAttackSessions(), res.peakProcesses, mailServerProcesses, res.otherCPU)
	}
	return res
}

// deliverFromKnownSenders delivers mail from each known sender, so that it is in the log and in postscreen's cache.
func (r *rig) deliverFromKnownSenders(f floodScenario) {
	known, _ := f.legitimateSenders()
	got := lab.SumResults(lab.RunClients(r.t.Context(), known, len(known), func(ctx context.Context, a netip.Addr) lab.Result {
		return lab.SendLegitimateMail(ctx, r.topology.Net, a, f.target(), lab.LegitimateOptions{Talk: longTimeouts, Messages: 3}).Result
	}))
	if got.Accepted != 3*len(known) {
		r.t.Errorf("mail of the known senders was not accepted before the flood: %+v", got)
	}
}

// loadKnownSenders restarts the agent, which otherwise updates the filter's known senders only once a minute.
func (r *rig) loadKnownSenders() {
	r.t.Helper()
	r.awaitLogRead()
	r.kill()
	r.start()
	r.eventually("the senders are known", func() bool { s := r.status().Flood; return s == nil || s.Known >= knownSenderCount })
}

// listenOverflows returns the number of packets that the mail host has dropped because an accept queue was full.
func (r *rig) listenOverflows() int {
	r.t.Helper()
	var text []byte
	if err := r.host.Do(func() (err error) { text, err = os.ReadFile("/proc/thread-self/net/netstat"); return err }); err != nil {
		r.t.Fatal(err)
	}
	lines := strings.Split(string(text), "\n") // the names of the TcpExt counters, followed by their values
	n, err := strconv.Atoi(strings.Fields(lines[1])[slices.Index(strings.Fields(lines[0]), "ListenOverflows")])
	if err != nil {
		r.t.Fatal(err)
	}
	return n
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
		var defenseCPU time.Duration
		if g.cpuTime != nil {
			var err error
			if defenseCPU, err = g.cpuTime(); err != nil {
				r.t.Fatal(err)
			}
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
		return used{defenseCPU + mail.PostscreenCPU, mail.CPU - mail.PostscreenCPU, time.Duration(self.Utime.Nano() + self.Stime.Nano()), machine}
	}
	startTime, before := time.Now(), read()
	return func() {
		after, seconds := read(), time.Since(startTime).Seconds()
		res.defenseCPU = (after.defense - before.defense).Seconds() / seconds
		res.mailCPU = (after.mail - before.mail).Seconds() / seconds
		own := after.defense - before.defense + after.mail - before.mail + after.self - before.self
		res.otherCPU = max(0, (after.machine-before.machine-own).Seconds()/seconds)
		if g.countBlocks != nil {
			res.blocks, res.falsePositives = g.countBlocks()
		}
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
	queue, cancel := context.WithTimeout(r.t.Context(), floodDuration+drainTimeout)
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
	send := func(to *deliveryHistory, firstInterval, laterInterval time.Duration, from []netip.Addr) {
		for i, at := 0, time.Duration(0); at < floodDuration; i++ {
			time.Sleep(time.Until(startTime.Add(at)))
			scheduled := at
			all.Go(func() {
				to.record(scheduled, lab.SendLegitimateMail(queue, r.topology.Net, from[i%len(from)], f.target(),
					lab.LegitimateOptions{Talk: lab.Talk{Connect: waitTimeout, Reply: 5 * time.Minute}}))
			})
			if at < reportWindow {
				at += firstInterval
			} else {
				at += laterInterval
			}
		}
	}
	known, unknown := f.legitimateSenders()
	// The first window has 50 messages of known senders, so that one or two of them do not determine its p90.
	all.Go(func() { send(&res.known, reportWindow/50, 100*time.Millisecond, known) })
	all.Go(func() { send(&res.unknown, 200*time.Millisecond, 200*time.Millisecond, unknown) })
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
					// fail2ban and postscreen reject connections, whereas mxshield drops them. A rejected client waits
					// as long as a dropped one, because fast retries would take CPU time from the defense and the MTA.
					select {
					case <-ctx.Done():
					case <-time.After(time.Until(startTime.Add(2 * time.Second))):
					}
				}
			}
		})
	}
}

func (f *floodResult) recordAttackSession(since time.Duration) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.attackSessions[min(int(since/reportWindow), len(f.attackSessions)-1)]++
}
