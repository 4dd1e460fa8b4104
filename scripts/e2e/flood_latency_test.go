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
	burns       = 20 * time.Second
	fireClients = 300
	// mailServerProcesses is Postfix's own default.
	mailServerProcesses = 100
)

// networks48 has 16,384 networks of the size that a site gets.
var networks48 = netip.MustParsePrefix("2001:db8:8000::/34")

// fire is a flood on a mail server, of whose clients nobody is blocked at the start.
type fire struct {
	attack  attack
	sources int    // 0: the attack needs none
	ipv6    string // "", "one48": all from one /48, "many48": from as many as possible
}

// name is what one chooses by.
func (f fire) name() string {
	parts := []string{f.attack.name}
	if f.sources > 0 {
		parts = append(parts, fmt.Sprint(f.sources))
	}
	if f.ipv6 != "" {
		parts = append(parts, f.ipv6)
	}
	return strings.Join(parts, "-")
}

func (f fire) words() string {
	s := f.attack.words
	if f.sources > 0 {
		s += fmt.Sprintf(", %d sources", f.sources)
	}
	return s + map[string]string{"one48": ", IPv6, all of one /48", "many48": ", IPv6, of many /48"}[f.ipv6]
}

func (f fire) to() netip.AddrPort {
	if f.ipv6 != "" {
		return mx6
	}
	return mx
}

func (f fire) addresses() []netip.Addr {
	switch f.ipv6 {
	case "":
		return lab.Sources(lab.Attack4, f.sources)
	case "one48":
		return lab.Sources(lab.Attack6, f.sources)
	}
	out := make([]netip.Addr, f.sources)
	for i := range out {
		b := networks48.Addr().As16()
		b[4] |= byte(i >> 8 & 0x3f)
		b[5], b[7], b[15] = byte(i), byte(i>>14), 1
		out[i] = netip.AddrFrom16(b)
	}
	return out
}

func fires() (all []fire) {
	for _, a := range attacks {
		for _, n := range []int{254, 4094, 60000} {
			all = append(all, fire{a, n, ""})
		}
	}
	for _, n := range []int{4094, 60000} {
		all = append(all, fire{attacks[0], n, "many48"}, fire{attacks[0], n, "one48"})
	}
	return append(all, fire{forgedSYNs, 0, ""}, fire{forgedSYNs, 0, "many48"}, fire{forgedBeside, 4094, ""})
}

// chosen are the fires in whose name one of the comma-separated parts stands, or "all", or the "headline".
func chosen(parts string) []fire {
	switch parts {
	case "headline":
		return []fire{{attacks[0], 254, ""}, {attacks[0], 4094, ""}, {attacks[2], 4094, ""}}
	case "all":
		return fires()
	}
	return slices.DeleteFunc(fires(), func(f fire) bool {
		return !slices.ContainsFunc(strings.Split(parts, ","), func(p string) bool { return strings.Contains(f.name(), p) })
	})
}

// TestFire compares how long honest mail takes in a flood behind each shield. It fails if a shield or an attack does not work here, and
// says nothing about which shield is good; see TestFlood.
func TestFire(t *testing.T) {
	if os.Getenv("MXSHIELD_FIRE") == "" {
		t.Skip("skipped: make bench-flood runs it")
	}
	if postfix == "" {
		t.Skip("skipped: " + why)
	}
	which := chosen(os.Getenv("MXSHIELD_FIRE"))
	if len(which) == 0 {
		var names []string
		for _, f := range fires() {
			names = append(names, f.name())
		}
		t.Fatalf("%q is in none of these names: %s", os.Getenv("MXSHIELD_FIRE"), strings.Join(names, " "))
	}
	var table []*figures
	between := chosenShields(os.Getenv("MXSHIELD_SHIELDS"))
	for _, f := range which {
		for _, s := range between {
			t.Run(f.name()+"/"+s.name, func(t *testing.T) {
				res := burn(t, f, s)
				t.Log(res)
				if !t.Failed() {
					table = append(table, res)
				}
			})
		}
	}
	// t.Log would indent it.
	fmt.Printf("\nHow long mail of known senders and of strangers took: median / 90%%, in ms.\n\n%s\nKnown senders, all in all:\n\n%s\n", markdown(table), summary(table, between))
}

// burn makes a mail host with a shield and lets a flood loose on it.
func burn(t *testing.T, f fire, s shield) *figures {
	l, err := lab.New()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := l.Close(); err != nil {
			t.Error(err)
		}
	})
	top, err := l.Standard()
	if err == nil {
		err = top.Net.AddLocal(networks48)
	}
	if err != nil {
		t.Fatal(err)
	}
	r := rigOn(t, top, 0, l.Dir(), s.config)
	r.startPostfix(lab.Options{AuthOnMX: true, TLS: true, ProcessLimit: mailServerProcesses})
	guesser, forged := netip.MustParseAddr("198.18.255.250"), lab.Forged4
	if f.ipv6 != "" {
		guesser, forged = netip.MustParseAddr("2001:db8:bad:ffff::1"), lab.Forged6
	}
	if f.attack.forged > 0 {
		r.proveForged(forged, f.to())
	}
	g := s.raise(r)
	if s.name != "none" {
		r.prove(guesser, f.to())
	}
	if r.agent != nil {
		if f.ipv6 != "" {
			lab.Honest(t.Context(), top.Net, lab.Honest6, mx6, lab.HonestOptions{Talk: patient, Messages: 10})
		}
		r.regular()
		r.kill() // it learns who is known when it starts
		r.start()
	}
	res := newFigures(f, s)
	load, _ := os.ReadFile("/proc/loadavg")
	res.load, _, _ = strings.Cut(string(load), " ")
	r.flood(f, forged, res, r.account(g, res))
	if s.name != "none" || f.attack.session == nil {
		return res
	}
	if res.sessions() == 0 || res.processes < mailServerProcesses/5 {
		t.Errorf("this is no flood: %d sessions were served, by up to %d of %d processes; other work took %.1f cores",
			res.sessions(), res.processes, mailServerProcesses, res.other)
	}
	return res
}

// mailServer says what Postfix uses, and nothing of another mail server.
func (r *rig) mailServer() (u lab.Usage, err error) {
	if p, ok := r.mta.(*lab.Postfix); ok {
		return p.Usage()
	}
	return u, nil
}

// account notes who uses how much of the processors until the function that it returns is called.
func (r *rig) account(g guard, res *figures) (end func()) {
	r.t.Helper()
	type used struct{ shield, mail, self, machine time.Duration }
	read := func() (u used) {
		shield, err := g.cpu()
		if err != nil {
			r.t.Fatal(err)
		}
		mail, err := r.mailServer()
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
		return used{shield, mail.CPU, time.Duration(self.Utime.Nano() + self.Stime.Nano()), machine}
	}
	began, before := time.Now(), read()
	return func() {
		after, seconds := read(), time.Since(began).Seconds()
		res.shieldCPU = (after.shield - before.shield).Seconds() / seconds
		res.mailCPU = (after.mail - before.mail).Seconds() / seconds
		own := after.shield - before.shield + after.mail - before.mail + after.self - before.self
		res.other = max(0, (after.machine-before.machine-own).Seconds()/seconds)
		res.blocks, res.honestBlocks = g.blocks()
	}
}

// flood lets the clients and the honest senders loose, calls ended when the clients stop, and returns when the last message has been
// delivered or given up.
func (r *rig) flood(f fire, forged netip.Prefix, res *figures, ended func()) {
	ctx, cancel := context.WithTimeout(r.t.Context(), burns)
	defer cancel()
	// Nobody hangs up before that: fail2ban would take him for an attacker. Mail servers wait for a greeting for five minutes.
	queue, cancel := context.WithTimeout(r.t.Context(), burns+patience)
	defer cancel()
	began := time.Now()
	var all sync.WaitGroup
	defer all.Wait()
	if f.attack.forged > 0 {
		all.Go(func() {
			if _, err := r.top.Net.ForgeSYNs(ctx, forged, f.to(), f.attack.forged); err != nil {
				r.t.Error(err)
			}
		})
	}
	if f.attack.session != nil {
		r.unleash(ctx, f, &all, func() { res.count(time.Since(began)) })
	}
	all.Go(func() {
		for ctx.Err() == nil {
			if u, err := r.mailServer(); err == nil {
				res.processes = max(res.processes, u.SMTPD)
			}
			time.Sleep(500 * time.Millisecond)
		}
	})
	// Messages that are under way when the flood ends are still delivered, as a mail server's queue does.
	send := func(to *honest, every time.Duration, mx netip.AddrPort, from []netip.Addr) {
		for i := 0; ; i++ {
			select {
			case <-ctx.Done():
				return
			case <-time.After(time.Until(began.Add(time.Duration(i) * every))):
			}
			all.Go(func() {
				since, took := time.Since(began), time.Duration(-1)
				x := lab.Honest(queue, r.top.Net, from[i%len(from)], mx, lab.HonestOptions{Talk: lab.Talk{Connect: patience, Reply: 5 * time.Minute}})
				if x.Accepted == 1 {
					took = x.Latencies[0]
				} else {
					res.lose(x.Result)
				}
				to.add(since, took)
			})
		}
	}
	// The two families have a queue each at the mail server, so all are of one.
	known, strangers := lab.Honest4, lab.Sources(lab.Senders4, 250)
	if f.ipv6 != "" {
		known, strangers = lab.Honest6, lab.Sources(lab.Senders6, 251)[1:] // the first has the known sender's /64
	}
	all.Go(func() { send(&res.known, 100*time.Millisecond, f.to(), []netip.Addr{known}) })
	all.Go(func() { send(&res.strangers, 200*time.Millisecond, f.to(), strangers) })
	<-ctx.Done()
	ended()
}

// unleash starts the clients. Each takes the next source for each session.
func (r *rig) unleash(ctx context.Context, f fire, all *sync.WaitGroup, served func()) {
	sources := f.addresses()
	var next atomic.Int64
	for range fireClients {
		all.Go(func() {
			for ctx.Err() == nil {
				began, ok := time.Now(), false
				from := sources[int(next.Add(1))%len(sources)]
				f.attack.session(ctx, caller{host: r.top.Net, from: from, to: f.to(), served: func() { ok = true; served() }})
				if !ok {
					// fail2ban refuses connections and mxshield drops them. Whoever is refused waits as long as the others do, else
					// the clients would take the processors from fail2ban and the mail server.
					select {
					case <-ctx.Done():
					case <-time.After(time.Until(began.Add(2 * time.Second))):
					}
				}
			}
		})
	}
}

// lose notes why a message was not delivered.
func (f *figures) lose(r lab.Result) {
	f.mu.Lock()
	defer f.mu.Unlock()
	switch {
	case r.Refused+r.Ended+r.ConnectErrors > 0:
		f.cutOff++
	case r.Blocked():
		f.unanswered++
	default: // the run was over
		f.waited++
	}
}

func (f *figures) count(since time.Duration) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.served[min(int(since/window), len(f.served)-1)]++
}
