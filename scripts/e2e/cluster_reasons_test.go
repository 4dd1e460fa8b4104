//go:build linux

package e2e

import (
	"net/netip"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/scripts/lab"
)

// reasonOf is what the REASON column of list has about a source.
func (r *rig) reasonOf(a netip.Addr) string {
	r.t.Helper()
	for _, e := range ask[control.List](r, "list", a.String()).Entries {
		return e.Reason
	}
	return ""
}

// skips says that the host got something from another one that it does not understand.
func (r *rig) skips() bool {
	return strings.Contains(strings.Join(r.peek().Warnings, "\n"), "were skipped")
}

// TestReasonsOutliveTheirNode: the host that made the blocks is dead, and the others say why it made them, also after a restart.
func TestReasonsOutliveTheirNode(t *testing.T) {
	c := newCluster(t, 0, 0, 3, "")
	src := lab.Sources(lab.Attack4, 2)
	first := c.add(c.key, "", "dns: {resolvers: [127.0.0.1], lists: [zen.spamhaus.org]}\n")
	first.startPostfix(lab.Options{Hostname: "mx1.example.org"})
	first.lists(func(_ string, a netip.Addr) string {
		if a == src[1] {
			return "127.0.0.9"
		}
		return ""
	})
	others := []*rig{c.add(c.key, "", noLog), c.add(c.key, "", noLog)}
	c.startAll(c.nodes...)
	c.meet(c.nodes...)

	lab.Dictionary(t.Context(), c.top.Net, src[0], first.port25(src[0]), lab.DictionaryOptions{Talk: brief, Recipients: 40})
	lab.Dictionary(t.Context(), c.top.Net, src[1], first.port25(src[1]), lab.DictionaryOptions{Talk: brief, Recipients: 3})
	var made [2]control.Why
	var reasons [2]string
	for i, a := range src {
		made[i], reasons[i] = first.awaitBlock(a), first.reasonOf(a)
	}
	c.equal(c.nodes...)
	first.kill()
	others[1].stop()
	others[1].start()

	for _, r := range others {
		for i, a := range src {
			w := r.why(a)
			if w.Grounds == nil || !reflect.DeepEqual(w.Grounds, made[i].Grounds) || w.Because() != made[i].Because() {
				t.Errorf("%s: %q\n%+v, at the one that made it %+v", r.host.Name(), w.Words, w.Grounds, made[i].Grounds)
			}
			if got := r.reasonOf(a); got != reasons[i] || got == "" {
				t.Errorf("%s lists %s for %q, the one that made the block for %q", r.host.Name(), a, got, reasons[i])
			}
		}
		if out := r.must("why", "--long", src[0].String()); !strings.Contains(out, "guesses recipients, ") || !strings.Contains(out, ": unknown-recipient ") {
			t.Errorf("%s", out)
		}
		out := r.must("why", "--long", src[1].String())
		if !strings.Contains(out, "sends spam, 100 points: listed 1x +100") || !strings.Contains(out, "https://check.spamhaus.org/results/?query="+src[1].String()) {
			t.Errorf("%s", out)
		}
		t.Log(out)
	}
}

// TestReasonsBesideReleases: hosts with all three releases share their blocks. The reasons reach those that can use them, also by way of
// a host that does not know of reasons.
func TestReasonsBesideReleases(t *testing.T) {
	programs := []string{needReleased(t, release010), needReleased(t, release020), binaries, binaries}
	c := newCluster(t, 0, 0, len(programs), "")
	for i, p := range programs {
		if i == 3 {
			c.add(c.key, "", noLog)
			continue
		}
		r := c.add(c.key, "", "")
		r.programs = p
		r.startPostfix(lab.Options{Hostname: r.host.Name() + ".example.org"})
	}
	c.startAll(c.nodes...)
	c.meet(c.nodes...)
	maker, late := c.nodes[2], c.nodes[3]
	src := lab.Sources(lab.Attack4, 4)
	attack := func(r *rig, a netip.Addr) {
		t.Helper()
		lab.Dictionary(t.Context(), c.top.Net, a, r.port25(a), lab.DictionaryOptions{Talk: brief, Recipients: 40})
		r.awaitBlock(a)
	}
	for i, r := range c.nodes[:3] {
		attack(r, src[i])
	}
	c.doors(c.nodes, true, src[:3]...)
	for i, r := range c.nodes[:2] {
		if w := late.why(src[i]); w.Grounds != nil || !strings.Contains(w.Words, "because it wrote to addresses that do not exist; an older release made this block or passed it on, so only host "+r.host.Name()+" knows more") {
			t.Errorf("%s", w.Words)
		}
	}
	if w := late.why(src[2]); w.Grounds == nil || !strings.Contains(w.Rules(), "unknown-recipient") {
		t.Errorf("%s", w.Words)
	}

	// The newcomer gets this block from the old hosts alone. Then the one that made it comes back.
	late.stop()
	attack(maker, src[3])
	c.doors(c.nodes[:2], true, src[3])
	maker.stop()
	late.start()
	c.doors([]*rig{late}, true, src[3])
	if w := late.why(src[3]); w.Grounds != nil || !strings.Contains(w.Words, "an older release made this block or passed it on") {
		t.Errorf("%s", w.Words)
	}
	maker.start()
	c.eventually("the reason is known", func() bool { return late.why(src[3]).Grounds != nil })
	for _, r := range c.nodes {
		if r.skips() {
			t.Errorf("%s warns: %q", r.host.Name(), r.peek().Warnings)
		}
	}
}

// TestListBlocksInCluster: a block on the word of one DNS list holds where the mail server refuses by that list too, and nowhere else. A host with
// 0.2.0 does not hear of it, and keeps it from nobody.
func TestListBlocksInCluster(t *testing.T) {
	old := needReleased(t, release020)
	c := newCluster(t, 0, 0, 5, "")
	src := lab.Sources(lab.Attack4, 3)
	lists := listings{refuser: on("127.0.0.4", src...)}
	for range 2 {
		r := c.add(c.key, "", namesNoList)
		o := rejecting(refuser)
		o.Hostname = r.host.Name() + ".example.org"
		r.startPostfix(o)
		r.listsFor(lists.code, lists.code)
	}
	for range 3 {
		c.add(c.key, "", noLog)
	}
	maker, same, without, released, late := c.nodes[0], c.nodes[1], c.nodes[2], c.nodes[3], c.nodes[4]
	released.programs = old
	c.startAll(c.nodes[:4]...)
	c.meet(c.nodes[:4]...)

	refused := func(r *rig, a netip.Addr) {
		t.Helper()
		was := r.refusals(refuser, a)
		lab.Converse(t.Context(), c.top.Net, a, r.port25(a), patient, []string{"EHLO client.example.net", "MAIL FROM:<sender@example.net>", "RCPT TO:<user2@example.org>", "QUIT"})
		r.eventually("the mail server refuses", func() bool { return r.refusals(refuser, a) > was })
	}
	for i, r := range []*rig{maker, same} {
		for range 2 {
			refused(r, src[i])
		}
		r.awaitBlock(src[i])
	}
	c.doors([]*rig{maker, same}, true, src[:2]...)
	late.start()
	c.eventually("the newcomer has both", func() bool { return len(late.why(src[0]).Entries) > 0 && len(late.why(src[1]).Entries) > 0 })
	maker.kill()
	late.kill()
	if err := os.Remove(filepath.Join(late.dir, "state.db")); err != nil {
		t.Fatal(err)
	}
	late.start() // it asks those that are left
	c.eventually("the newcomer has it again", func() bool { return len(late.why(src[0]).Entries) > 0 })
	for _, r := range []*rig{without, late} {
		if w := r.why(src[0]); w.Decision.Drop || r.drops(src[0]) || len(w.Entries) == 0 {
			t.Errorf("%s, whose mail server refuses nobody: %s", r.host.Name(), w.Words)
		}
	}
	if w := released.why(src[0]); len(w.Entries) > 0 || released.skips() {
		t.Errorf("0.2.0: %s %q", w.Words, released.peek().Warnings)
	}
	if out := same.must("why", src[0].String()); !strings.Contains(out, "the mail server refuses it by "+refuser) {
		t.Errorf("%s", out)
	}
}
