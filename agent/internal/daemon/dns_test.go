package daemon

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/miekg/dns"
	"golang.org/x/sys/unix"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/config"
	"github.com/mxshield/mxshield/agent/internal/detect/dnslist"
	"github.com/mxshield/mxshield/agent/internal/health"
	"github.com/mxshield/mxshield/agent/internal/lib/resolve"
	"github.com/mxshield/mxshield/agent/internal/logs/inputs"
	"github.com/mxshield/mxshield/agent/internal/logs/tail"
	"github.com/mxshield/mxshield/agent/internal/ops/dispatch"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
	"github.com/mxshield/mxshield/agent/internal/pipeline"
)

// hangs is a resolver that never answers.
type hangs struct{ asked chan struct{} }

func (h hangs) Lookup(ctx context.Context, _ string, _ uint16) (resolve.Answer, error) {
	select {
	case h.asked <- struct{}{}:
	default:
	}
	<-ctx.Done()
	return resolve.Answer{}, &resolve.Error{Kind: resolve.Timeout}
}

func (h hangs) Fresh(ctx context.Context, n string, t uint16) (resolve.Answer, error) {
	return h.Lookup(ctx, n, t)
}

func (h hangs) FCrDNS(ctx context.Context, _ netip.Addr) resolve.Names {
	<-ctx.Done()
	return resolve.Names{State: resolve.StateTemporary}
}

// listed is a resolver that answers at once. what returns the answer for a source.
type listed struct{ what func(a string) string }

func (l listed) Lookup(_ context.Context, n string, _ uint16) (resolve.Answer, error) {
	code := l.what(n)
	if n == "2.0.0.127.bl.example.net." {
		code = "127.0.0.2"
	}
	a := resolve.Answer{TTL: time.Hour, NXDomain: code == ""}
	if code != "" {
		rr, err := dns.NewRR(n + " 60 IN A " + code)
		if err != nil {
			panic(err)
		}
		a.Records = []dns.RR{rr}
	}
	return a, nil
}

func (l listed) Fresh(ctx context.Context, n string, t uint16) (resolve.Answer, error) {
	return l.Lookup(ctx, n, t)
}

func (l listed) FCrDNS(context.Context, netip.Addr) resolve.Names {
	return resolve.Names{State: resolve.StateVerified}
}

// bareDaemon returns what take needs, without files, sockets and kernel. If r is nil, there are no lists.
func bareDaemon(t testing.TB, r dnslist.Resolver, sites ...string) *agent {
	cfg := config.Default()
	cfg.Senders = nil                                  // no server answers here, so no verdict may wait for names
	cfg.State = filepath.Join(t.TempDir(), "state.db") // not that of the host
	log := slog.New(slog.DiscardHandler)
	d := &agent{dispatch.Join(pipeline.New(cfg, "test", nil, nil, log, health.NewWarnings(log)))}
	d.Keeper.Seed = 1

	d.NewScorer()
	d.Inputs = inputs.New(cfg, nil, log, d.Alarms)
	var err error
	if err = d.OpenCluster(nil); err != nil {
		t.Fatal(err)
	}
	d.OpenNeverBlock()
	for _, s := range sites {
		l, err := dnslist.ParseSite(s)
		if err != nil {
			t.Fatal(err)
		}
		cfg.DNS.Lists = append(cfg.DNS.Lists, l)
	}
	d.Lists = pipeline.NewDNSLists(d.Pipeline, r)
	d.Judges = d.NewJudge()
	d.NewParser()
	if r != nil {
		ctx, cancel := context.WithCancel(context.Background())
		done := make(chan struct{})
		go func() { _ = d.Lists.Engine.Run(ctx); close(done) }()
		t.Cleanup(func() { cancel(); <-done })
	}
	return d
}

// newSources returns log lines of n sources that were never seen. Without sessions they only connect. With sessions they also
// try a recipient, and leave.
func newSources(n, round int, sessions bool) *tail.Batch {
	b := &tail.Batch{Input: "file:test", Read: time.Now()}
	stamp := b.Read.Format(time.Stamp)
	for i := range n {
		a := netip.AddrFrom4([4]byte{11 + byte(round), byte(i >> 16), byte(i >> 8), byte(i)})
		b.Lines = append(b.Lines, fmt.Appendf(nil, "%s mx postfix/smtpd[7]: connect from unknown[%s]", stamp, a))
		if sessions {
			b.Lines = append(b.Lines,
				fmt.Appendf(nil, "%s mx postfix/smtpd[7]: NOQUEUE: reject: RCPT from unknown[%s]: 550 5.1.1 <info%d@example.org>: Recipient address rejected: User unknown in virtual mailbox table; from=<a@example.net> to=<info%d@example.org> proto=ESMTP helo=<mail>", stamp, a, i, i),
				fmt.Appendf(nil, "%s mx postfix/smtpd[7]: disconnect from unknown[%s] ehlo=1 mail=1 rcpt=0/1 quit=1 commands=3/4", stamp, a))
		}
	}
	return b
}

// TestTakeNeverWaits: the resolver never answers, and ten thousand new sources appear. A few are looked up, and the others are
// dropped and counted. If take waits for the DNS, the test hangs.
func TestTakeNeverWaits(t *testing.T) {
	r := hangs{make(chan struct{}, 1)}
	d := bareDaemon(t, r, "bl.example.net")
	d.Take(newSources(20_000, 0, false))
	for end := time.Now().Add(30 * time.Second); ; time.Sleep(time.Millisecond) {
		s := d.Lists.Engine.Status()
		if s.Asked+s.Dropped == 20_000 && s.Waiting <= 10_000 && s.Dropped > 0 {
			break
		}
		if time.Now().After(end) {
			t.Fatalf("%+v", s)
		}
	}
	if d.Events[maillog.Postfix][maillog.Connect] != 20_000 {
		t.Errorf("%d lines were read", d.Events[maillog.Postfix][maillog.Connect])
	}
	<-r.asked // it must have asked at least once
}

// lines passes log lines to the daemon, and waits until the engine has processed their sources.
func (d *agent) lines(t *testing.T, text ...string) {
	t.Helper()
	b := &tail.Batch{Input: "file:test", Read: time.Now()}
	for _, s := range text {
		b.Lines = append(b.Lines, []byte(b.Read.Format(time.Stamp)+" mx postfix/smtpd[7]: "+s))
	}
	d.Take(b)
	for end := time.Now().Add(30 * time.Second); ; time.Sleep(time.Millisecond) {
		if s := d.Lists.Engine.Status(); s.Waiting == 0 && s.Done == s.Asked {
			break
		}
		if time.Now().After(end) {
			t.Fatalf("%+v", d.Lists.Engine.Status())
		}
	}
}

// readLine passes one line to the daemon.
func (d *agent) readLine(text string) {
	now := time.Now()
	d.Take(&tail.Batch{Input: "file:test", Read: now, Lines: [][]byte{[]byte(now.Format(time.Stamp) + " mx postfix/smtpd[7]: " + text)}})
}

func rejected(a string) string {
	return fmt.Sprintf("NOQUEUE: reject: RCPT from unknown[%[1]s]: 554 5.7.1 Service unavailable; Client host [%[1]s] blocked using bl.example.net; from=<s@example.com> to=<r@example.org> proto=ESMTP helo=<h>", a)
}

func unknown(a string) string {
	return fmt.Sprintf("NOQUEUE: reject: RCPT from unknown[%s]: 550 5.1.1 <x@example.org>: Recipient address rejected: User unknown in virtual mailbox table; from=<s@example.com> to=<x@example.org> proto=ESMTP helo=<h>", a)
}

// TestRejectionsNeedConfirmation: a refusal because of a list only counts if our own query confirms it. It does not matter
// which comes first.
func TestRejectionsNeedConfirmation(t *testing.T) {
	r := listed{func(n string) string {
		if n == "1.0.18.198.bl.example.net." || n == "4.0.18.198.bl.example.net." {
			return "127.0.0.3"
		}
		return ""
	}}
	d := bareDaemon(t, r, "bl.example.net=127.0.0.[2..11]")
	many := func(a string, n int) []string { return slices.Repeat([]string{rejected(a)}, n) }
	d.lines(t, many("198.18.0.1", 4)...) // 35 + 4*20
	if !drops(d, "198.18.0.1") {
		t.Error("a confirmed rejection does not block")
	}
	for range 10 {
		d.lines(t, many("198.18.0.2", 50)...)
	}
	if drops(d, "198.18.0.2") {
		t.Error("an unconfirmed rejection blocks")
	}
	d.lines(t, "connect from unknown[198.18.0.4]")
	if drops(d, "198.18.0.4") {
		t.Error("35 points block")
	}
	d.lines(t, many("198.18.0.4", 3)...)
	if drops(d, "198.18.0.4") {
		t.Error("35 points and three rejections block")
	}
	d.lines(t, many("198.18.0.4", 1)...)
	if !drops(d, "198.18.0.4") {
		t.Error("35 points and four rejections do not block")
	}
}

func drops(d *agent, a string) bool {
	return d.Table.Decide(netip.PrefixFrom(netip.MustParseAddr(a), 32), time.Now()).Drop
}

// TestOldLinesAskNobody: sources of old lines are not looked up.
func TestOldLinesAskNobody(t *testing.T) {
	d := bareDaemon(t, hangs{make(chan struct{}, 1)}, "bl.example.net")
	b := &tail.Batch{Input: "file:test", Read: time.Now()}
	for _, ago := range []time.Duration{3 * time.Hour, 2 * time.Hour} {
		for _, s := range []string{"connect from unknown[198.18.0.1]", rejected("198.18.0.1")} {
			b.Lines = append(b.Lines, []byte(b.Read.Add(-ago).Format(time.RFC3339)+" mx postfix/smtpd[7]: "+s))
		}
	}
	d.Take(b)
	if s := d.Lists.Engine.Status(); s.Asked != 0 || d.Events[maillog.Postfix][maillog.DNSBLReject] != 2 {
		t.Errorf("%+v", s)
	}
}

// TestWelcome: a source that a list recommends is only blocked for twice as many points.
func TestWelcome(t *testing.T) {
	r := listed{func(n string) string {
		if n == "1.0.18.198.bl.example.net." {
			return "127.0.9.3"
		}
		return ""
	}}
	d := bareDaemon(t, r, "bl.example.net=127.0.[0..15].[2..3]*-3")
	offend := func(a string, n int) {
		d.lines(t, "connect from unknown["+a+"]")
		d.lines(t, slices.Repeat([]string{unknown(a)}, n)...)
	}
	offend("198.18.0.1", 30)
	offend("198.18.0.2", 30)
	if drops(d, "198.18.0.1") || !drops(d, "198.18.0.2") {
		t.Errorf("welcome: %t, unknown: %t", drops(d, "198.18.0.1"), drops(d, "198.18.0.2"))
	}
	offend("198.18.0.1", 20)
	if !drops(d, "198.18.0.1") {
		t.Error("a welcome makes immune")
	}
}

// cpuTime returns the processor time of this thread or of the whole process.
func cpuTime(b *testing.B, clock int32) time.Duration {
	var t unix.Timespec
	if err := unix.ClockGettime(clock, &t); err != nil {
		b.Fatal(err)
	}
	return time.Duration(t.Nano())
}

// BenchmarkTake reads lines of 10,000 sources. They are new or known, and the lines are only connects, the cheapest lines, or
// whole sessions. It runs without lists, and with three lists that do not answer. ratio is how much more processor time reading
// takes with lists. Only the time of its own thread counts, because reading does not wait for the engine.
func BenchmarkTake(b *testing.B) {
	spent := func() time.Duration { return cpuTime(b, unix.CLOCK_THREAD_CPUTIME_ID) }
	for _, c := range []struct {
		name           string
		seen, sessions bool
	}{{"lines=connect/sources=new", false, false}, {"lines=connect/sources=seen", true, false}, {"lines=session/sources=new", false, true}} {
		b.Run(c.name, func(b *testing.B) {
			runtime.LockOSThread()
			defer runtime.UnlockOSThread()
			var took [2]time.Duration
			lines := 0
			for i := 0; b.Loop(); i++ {
				batch := newSources(10_000, i%100, c.sessions)
				lines += len(batch.Lines)
				for k, r := range []dnslist.Resolver{nil, hangs{make(chan struct{}, 1)}} {
					d := bareDaemon(b, r, "zen.spamhaus.org", "bl.spamcop.net", "psbl.surriel.com")
					d.Take(newSources(10_000, 101, c.sessions)) // the state of an agent that has run for a while
					if c.seen {
						d.Take(batch)
					}
					began := spent()
					d.Take(batch)
					took[k] += spent() - began
				}
			}
			b.ReportMetric(float64(took[1])/float64(took[0]), "ratio")
			b.ReportMetric(float64(took[0].Nanoseconds())/float64(lines), "ns/line-without")
			b.ReportMetric(float64(took[1].Nanoseconds())/float64(lines), "ns/line-with")
		})
	}
}

// TestDeafResolver: status warns when no DNS server answers, and stops when one does.
func TestDeafResolver(t *testing.T) {
	c, err := net.ListenPacket("udp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	d := bareDaemon(t, listed{func(string) string { return "" }}, "bl.example.net")
	var passed atomic.Int64
	now := func() time.Time { return time.Now().Add(time.Duration(passed.Load())) }
	r, err := resolve.New(resolve.Options{Servers: []netip.AddrPort{netip.MustParseAddrPort(c.LocalAddr().String())}, Timeout: 20 * time.Millisecond, Now: now})
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	d.Resolver = r
	warns := func() bool {
		var s control.Status
		warnings := map[string]string{}
		d.Lists.Status(&s, warnings)
		return strings.Contains(warnings["resolvers"], "no DNS server answers")
	}
	if warns() {
		t.Error("warned before anything was asked")
	}
	for i := 0; !r.Deaf(); i++ {
		_, _ = r.Lookup(t.Context(), fmt.Sprintf("n%d.example.org.", i), dns.TypeA)
	}
	if warns() {
		t.Error("warned after a moment")
	}
	passed.Store(int64(pipeline.DeafLong))
	if !warns() {
		t.Error("no warning")
	}
	go func() {
		_ = dns.ActivateAndServe(nil, c, dns.HandlerFunc(func(w dns.ResponseWriter, q *dns.Msg) { _ = w.WriteMsg(new(dns.Msg).SetReply(q)) }))
	}()
	for i := 0; r.Deaf(); i++ {
		_, _ = r.Lookup(t.Context(), fmt.Sprintf("m%d.example.org.", i), dns.TypeA)
	}
	if warns() {
		t.Error("the warning stays")
	}
}
