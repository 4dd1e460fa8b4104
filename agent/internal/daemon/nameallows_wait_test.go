package daemon

import (
	"context"
	"encoding/json"
	"fmt"
	"net/netip"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/detect/dnsallow"
	"github.com/mxshield/mxshield/agent/internal/detect/score"
	"github.com/mxshield/mxshield/agent/internal/lib/resolve"
	"github.com/mxshield/mxshield/agent/internal/lib/resolve/resolvetest"
	"github.com/mxshield/mxshield/agent/internal/ops/api"
	"github.com/mxshield/mxshield/agent/internal/pipeline"
	"github.com/mxshield/mxshield/agent/internal/store"
)

// namedDaemon is a bareDaemon with allows by name and a state file.
func namedDaemon(t testing.TB, r *resolve.Resolver, rules ...string) *agent {
	t.Helper()
	d := bareDaemon(t, nil)
	d.Resolver = r
	for _, rule := range rules {
		s, err := dnsallow.Parse(rule)
		if err != nil {
			t.Fatal(err)
		}
		d.Config.Senders = append(d.Config.Senders, s)
	}
	d.OpenNeverBlock()
	d.Lists = pipeline.NewDNSLists(d.Pipeline, r)
	d.Judges = d.NewJudge()
	s, _, err := store.Open(filepath.Join(t.TempDir(), "state.db"), time.Now())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { s.Close() })
	d.Keeper.Store = s
	return d
}

// saved returns what the state file has besides entries and scores.
func (d *agent) saved(t testing.TB) map[string][]byte {
	t.Helper()
	m := map[string][]byte{}
	err := d.Keeper.Store.Load(store.State{
		Entry: func(block.Entry) {}, BadEntry: func(err error) { t.Error(err) }, Mark: func(string, []byte) {},
		Extra: func(name string, v []byte) { m[name] = slices.Clone(v) },
	})
	if err != nil {
		t.Fatal(err)
	}
	return m
}

// runNames starts the goroutines about names, as serve does.
func (d *agent) runNames(t testing.TB) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	var all sync.WaitGroup
	all.Go(func() { d.Names.Run(ctx) })
	all.Go(func() { d.Waiting.Run(ctx) })
	all.Go(func() { _ = d.Lists.Run(ctx) })
	all.Go(func() {
		for {
			select {
			case <-d.Never.Kick:
				d.Never.Refresh(ctx, false)
			case <-ctx.Done():
				return
			}
		}
	})
	stop = sync.OnceFunc(func() { cancel(); all.Wait() })
	t.Cleanup(stop)
	return stop
}

func eventually(t testing.TB, what string, ok func() bool) {
	t.Helper()
	for end := time.Now().Add(30 * time.Second); !ok(); time.Sleep(5 * time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("waited in vain until %s", what)
		}
	}
}

func (d *agent) read(a string, n int) {
	for _, line := range slices.Repeat([]string{unknown(a)}, n) {
		d.readLine(line)
	}
}

// TestAllowByDomain: four hosts try 500 unknown recipients each. One has a confirmed name in an allowed domain. It is not
// blocked, and `why` gives the reason. The others only claim such a name, or have none, and are blocked.
func TestAllowByDomain(t *testing.T) {
	n, r, _ := resolvetest.Serve(t)
	d := namedDaemon(t, r, "domain:yahoo.test")
	for a, name := range map[string]string{"198.18.0.1": "mta1.yahoo.test.", "198.18.0.2": "mta2.yahoo.test.", "198.18.0.4": "mail.notyahoo.test."} {
		n.Set(resolvetest.Reverse(t, a), "PTR", name)
		if a != "198.18.0.2" {
			n.Set(name, "A", a)
		}
	}
	stop := d.runNames(t)
	for _, a := range []string{"198.18.0.1", "198.18.0.2", "198.18.0.3", "198.18.0.4"} {
		d.read(a, 500)
	}
	for _, a := range []string{"198.18.0.2", "198.18.0.3", "198.18.0.4"} {
		eventually(t, a+" is blocked", func() bool { return drops(d, a) })
	}
	p := netip.MustParsePrefix("198.18.0.1/32")
	eventually(t, "the allowed one is known to the table", func() bool { return d.Table.Decide(p, time.Now()).Rule == "sender_allow" })
	w, err := api.New(d.Office, nil, nil).Why(p)
	if err != nil || w.Decision.Drop || !strings.Contains(w.Words, "would be blocked because of 500 unknown recipients") || !strings.Contains(w.Words, "allowed by domain:yahoo.test") {
		t.Errorf("%v %+v", err, w.Words)
	}
	if len(w.History) != 1 || w.History[0].Action != "spare" {
		t.Errorf("%+v", w.History)
	}

	// The allow survives a restart without any query.
	stop()
	if err := d.Keeper.Commit(); err != nil {
		t.Fatal(err)
	}
	again := dnsallow.New(dnsallow.Options{Senders: d.Config.Senders, Saved: d.saved(t)["senders"], Log: d.Log})
	if rule, ok := again.Covers(p.Addr()); !ok || rule != "domain:yahoo.test" {
		t.Errorf("after a restart: %q", rule)
	}
}

// TestVerdictWaits: while the DNS does not answer, lines are processed and the verdict waits, also in the state file. Then the
// source is blocked and looked up again. When its name is known, it is let in.
func TestVerdictWaits(t *testing.T) {
	n, r, ahead := resolvetest.Serve(t)
	d := namedDaemon(t, r, "domain:yahoo.test")
	rev := resolvetest.Reverse(t, "198.18.0.1")
	n.Hush(rev)
	d.read("198.18.0.1", 100) // no lookup runs yet, so reading would hang here if it waited for one
	if drops(d, "198.18.0.1") || len(d.Waiting.Held) != 1 {
		t.Fatal("the verdict does not wait")
	}
	if err := d.Keeper.Commit(); err != nil {
		t.Fatal(err)
	}
	// The agent is killed. The next one continues with the verdict.
	next := namedDaemon(t, r, "domain:yahoo.test")
	next.Keeper.Kept = d.saved(t)
	next.Waiting.Resume()
	if len(next.Waiting.Held) != 1 || next.Waiting.Held[netip.MustParsePrefix("198.18.0.1/32")].Verdict.Evidence.Score < 100 {
		t.Fatalf("after a restart: %+v", next.Waiting.Held)
	}
	next.runNames(t)
	eventually(t, "it is blocked in the end", func() bool { return drops(next, "198.18.0.1") })
	eventually(t, "it is to be asked for again", func() bool { next.Mu.Lock(); defer next.Mu.Unlock(); return len(next.Waiting.Unsure) == 1 })

	n.Set(rev, "PTR", "mta1.yahoo.test.")
	n.Set("mta1.yahoo.test.", "A", "198.18.0.1")
	ahead.Store(int64(time.Minute)) // the resolver no longer remembers the failure
	for _, a := range next.Waiting.DueAgain(time.Now().Add(pipeline.UnsureAfter[0])) {
		next.Waiting.AskAgain(t.Context(), a)
	}
	eventually(t, "it is let in", func() bool { return !drops(next, "198.18.0.1") })
	next.Mu.Lock()
	defer next.Mu.Unlock()
	if len(next.Waiting.Unsure) != 0 {
		t.Error("it is asked for for ever")
	}
}

// TestDeaf: while no server answers at all, verdicts do not wait for names.
func TestDeaf(t *testing.T) {
	if testing.Short() {
		t.Skip("skipped: long")
	}
	n, r, _ := resolvetest.Serve(t)
	d := namedDaemon(t, r, "domain:yahoo.test")
	for _, name := range []string{"a.test.", "b.test.", "c.test."} {
		n.Hush(name)
	}
	if r.Deaf() {
		t.Error("deaf before anything was asked")
	}
	for _, name := range []string{"a.test.", "b.test.", "c.test."} {
		ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
		if _, err := r.Lookup(ctx, name, dns.TypeA); err == nil {
			t.Error("an answer")
		}
		cancel()
	}
	if !r.Deaf() {
		t.Error("not deaf")
	}
	d.read("198.18.0.1", 50)
	if !drops(d, "198.18.0.1") || len(d.Waiting.Unsure) != 1 {
		t.Error("it waits")
	}
	if _, err := r.Lookup(t.Context(), "d.test.", dns.TypeA); err != nil || r.Deaf() {
		t.Errorf("deaf after an answer: %v", err)
	}
}

// TestManyVerdictsWait: if there are many verdicts at once, they wait at the same time, and only a limited number waits.
func TestManyVerdictsWait(t *testing.T) {
	n, r, _ := resolvetest.Serve(t)
	d := namedDaemon(t, r, "domain:yahoo.test")
	var list []string
	for i := range 2 * pipeline.MaxHeld {
		a := fmt.Sprintf("198.%d.%d.1", 18+i/200, i%200)
		n.Hush(resolvetest.Reverse(t, a))
		list = append(list, a)
	}
	for _, a := range list {
		d.read(a, 50)
	}
	if len(d.Waiting.Held) != pipeline.MaxHeld || !drops(d, list[len(list)-1]) {
		t.Fatalf("%d wait", len(d.Waiting.Held))
	}
	stop := d.runNames(t)
	stop() // an agent that stops leaves no waiting verdicts
	for _, a := range list {
		if !drops(d, a) {
			t.Fatalf("%s is not blocked", a)
		}
	}
	if len(d.Waiting.Held) != 0 {
		t.Errorf("%d wait still", len(d.Waiting.Held))
	}
}

// TestNamesWithoutLists: names that are looked up to spare a source never count against it.
func TestNamesWithoutLists(t *testing.T) {
	n, r, _ := resolvetest.Serve(t)
	d := namedDaemon(t, r, "domain:yahoo.test")
	d.runNames(t)
	for range 30 {
		d.readLine("connect from unknown[198.18.0.9]")
	}
	eventually(t, "it is asked for", func() bool { s := d.Lists.Engine.Status(); return s.Done == 1 })
	asked := n.Asked(resolvetest.Reverse(t, "198.18.0.9"))
	if asked != 1 {
		t.Errorf("asked %d times", asked)
	}
	d.Mu.Lock()
	defer d.Mu.Unlock()
	if acc, ok := d.Scorer.Lookup(netip.MustParseAddr("198.18.0.9"), time.Now()); ok && acc.Evidence.Score > 0 {
		t.Errorf("%+v", acc)
	}
}

// FuzzHeld: with any waiting verdicts in the state file, the result is either a normal automatic block or none.
func FuzzHeld(f *testing.F) {
	v := score.Verdict{Prefix: netip.MustParsePrefix("198.18.0.1/32"), Source: netip.MustParsePrefix("198.18.0.1/32"), Cause: block.Dictionary, Scope: block.ScopeMX, Since: time.Now(), Until: time.Now().Add(72 * time.Hour)}
	b, err := json.Marshal([]pipeline.Held{{Verdict: v, Source: v.Prefix.Addr()}})
	if err != nil {
		f.Fatal(err)
	}
	f.Add(b)
	for _, was := range []string{`"198.18.0.1/32"`, `"198.18.0.1"`, `"mx"`, `"dictionary"`} {
		for _, is := range []string{`""`, `"0.0.0.0/0"`, `"127.0.0.0/8"`, `"::ffff:198.18.0.1"`, `"all"`, `"manual"`, `null`, `7`} {
			f.Add([]byte(strings.ReplaceAll(string(b), was, is)))
		}
	}
	f.Add([]byte("["))
	f.Add([]byte(`[{},{"verdict":{"Prefix":"::/0","Source":"::/0","Until":"9999-12-31T23:59:59Z"},"source":"::1"}]`))
	d := bareDaemon(f, nil)
	f.Fuzz(func(t *testing.T, b []byte) {
		d.Table = block.New(block.Options{Origin: "test"})
		d.Keeper.Kept = map[string][]byte{pipeline.HeldKey: b}
		d.Waiting.Resume()
		list, _ := d.Table.List(block.Query{All: true}, time.Now())
		for _, e := range list {
			p := e.Prefix
			if e.Kind != block.Block || e.Cause == block.Manual || time.Until(e.Until) > 169*time.Hour || p.Bits() < map[bool]int{true: 24, false: 48}[p.Addr().Is4()] || p.Addr().IsLoopback() {
				t.Fatalf("%q makes %+v", b, e.Entry)
			}
		}
	})
}
