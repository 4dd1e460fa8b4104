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
	"github.com/mxshield/mxshield/scripts/testenv"
)

// listedReason returns the REASON column that the list command shows for a.
func (r *rig) listedReason(a netip.Addr) string {
	r.t.Helper()
	for _, e := range ctlJSON[control.List](r, "list", a.String()).Entries {
		return e.Reason
	}
	return ""
}

// hasSkippedMessages reports whether the node warns that it skipped data from a peer because it could not interpret it.
func (r *rig) hasSkippedMessages() bool {
	warnings := strings.Join(r.tryStatus().Warnings, "\n")
	return strings.Contains(warnings, "of a type that this version does not support") ||
		strings.Contains(warnings, "were skipped") // the wording of releases up to 0.3.0
}

// TestBlockReasonsSurviveOriginFailure checks that peers can explain a block while the node that made it is down, even
// after they restart.
func TestBlockReasonsSurviveOriginFailure(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	c := newCluster(t, 0, 0, 3, "")
	src := lab.Sources(lab.Attack4, 2)
	first := c.addNode(c.key, "", "dns: {resolvers: [127.0.0.1], lists: [zen.spamhaus.org]}\n")
	first.startPostfix(lab.Options{Hostname: "mx1.example.org"})
	first.serveDNSBLs(func(_ string, a netip.Addr) string {
		if a == src[1] {
			return "127.0.0.9"
		}
		return ""
	})
	others := []*rig{c.addNode(c.key, "", noLogConfig), c.addNode(c.key, "", noLogConfig)}
	c.startAll(c.nodes...)
	c.awaitMembership(c.nodes...)

	lab.RunDictionaryAttack(t.Context(), c.topology.Net, src[0], first.smtpAddr(src[0]), lab.DictionaryOptions{Talk: shortTimeouts, Recipients: 40})
	lab.RunDictionaryAttack(t.Context(), c.topology.Net, src[1], first.smtpAddr(src[1]), lab.DictionaryOptions{Talk: shortTimeouts, Recipients: 3})
	var made [2]control.Why
	var reasons [2]string
	for i, a := range src {
		made[i], reasons[i] = first.awaitBlock(a), first.listedReason(a)
	}
	c.awaitConvergence(c.nodes...)
	first.kill()
	others[1].stop()
	others[1].start()

	for _, r := range others {
		for i, a := range src {
			w := r.why(a)
			if w.Grounds == nil || !reflect.DeepEqual(w.Grounds, made[i].Grounds) || w.BlockReason() != made[i].BlockReason() {
				t.Errorf("%s: %q\n%+v, on the origin node %+v", r.host.Name(), w.Words, w.Grounds, made[i].Grounds)
			}
			if got := r.listedReason(a); got != reasons[i] || got == "" {
				t.Errorf("%s lists %s with reason %q, the origin node with %q", r.host.Name(), a, got, reasons[i])
			}
		}
		if out := r.mustCtl("why", "--long", src[0].String()); !strings.Contains(out, "dictionary attack, ") || !strings.Contains(out, " unknown recipients [unknown-recipient] ") {
			t.Errorf("%s", out)
		}
		out := r.mustCtl("why", "--long", src[1].String())
		if !strings.Contains(out, " spam, 100 points: DNSBL listing [listed] +100") || !strings.Contains(out, "https://check.spamhaus.org/results/?query="+src[1].String()) {
			t.Errorf("%s", out)
		}
		t.Log(out)
	}
}

// TestBlockReasonsReplicateInMixedVersionCluster checks that nodes running 0.1.0, 0.2.0 and the current version share
// their blocks. The block reasons must reach every node that supports them, even if the block first arrived through a
// node that does not.
func TestBlockReasonsReplicateInMixedVersionCluster(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	programs := []string{requireRelease(t, release010), requireRelease(t, release020), binDir, binDir}
	c := newCluster(t, 0, 0, len(programs), "")
	for i, p := range programs {
		if i == 3 {
			c.addNode(c.key, "", noLogConfig)
			continue
		}
		r := c.addNode(c.key, "", "")
		r.binDir = p
		r.startPostfix(lab.Options{Hostname: r.host.Name() + ".example.org"})
	}
	c.startAll(c.nodes...)
	c.awaitMembership(c.nodes...)
	maker := c.nodes[2]
	late := c.nodes[3]
	src := lab.Sources(lab.Attack4, 4)
	attack := func(r *rig, a netip.Addr) {
		t.Helper()
		lab.RunDictionaryAttack(t.Context(), c.topology.Net, a, r.smtpAddr(a), lab.DictionaryOptions{Talk: shortTimeouts, Recipients: 40})
		r.awaitBlock(a)
	}
	for i, r := range c.nodes[:3] {
		attack(r, src[i])
	}
	c.awaitDropping(c.nodes, true, src[:3]...)
	for i, r := range c.nodes[:2] {
		if w := late.why(src[i]); w.Grounds != nil || !strings.Contains(w.Words, "because it tried to send mail to nonexistent recipients; for details, run `mxshieldctl why` on node "+r.host.Name()+" (an older release created or forwarded this block)") {
			t.Errorf("%s", w.Words)
		}
	}
	if w := late.why(src[2]); w.Grounds == nil || !strings.Contains(w.Rules(), "unknown-recipient") {
		t.Errorf("%s", w.Words)
	}

	// The late node first receives this block only from the older nodes. Then the origin node comes back.
	late.stop()
	attack(maker, src[3])
	c.awaitDropping(c.nodes[:2], true, src[3])
	maker.stop()
	late.start()
	c.awaitDropping([]*rig{late}, true, src[3])
	if w := late.why(src[3]); w.Grounds != nil || !strings.Contains(w.Words, "an older release created or forwarded this block") {
		t.Errorf("%s", w.Words)
	}
	maker.start()
	c.eventually("the reason is known", func() bool { return late.why(src[3]).Grounds != nil })
	for _, r := range c.nodes {
		if r.hasSkippedMessages() {
			t.Errorf("%s warns: %q", r.host.Name(), r.tryStatus().Warnings)
		}
	}
}

// TestDNSBLBlockAppliesOnlyOnNodesUsingThatDNSBL checks that a block based on a single DNSBL is enforced only on nodes
// whose MTA also rejects by that DNSBL. A node running 0.2.0 does not receive the block and does not prevent its
// replication.
func TestDNSBLBlockAppliesOnlyOnNodesUsingThatDNSBL(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	old := requireRelease(t, release020)
	c := newCluster(t, 0, 0, 5, "")
	src := lab.Sources(lab.Attack4, 3)
	lists := listings{mtaDNSBL: listedAs("127.0.0.4", src...)}
	for range 2 {
		r := c.addNode(c.key, "", resolverOnlyConfig)
		o := postfixWithDNSBL(mtaDNSBL)
		o.Hostname = r.host.Name() + ".example.org"
		r.startPostfix(o)
		r.serveSplitDNSBLs(lists.code, lists.code)
	}
	for range 3 {
		c.addNode(c.key, "", noLogConfig)
	}
	maker := c.nodes[0]
	same := c.nodes[1]
	without := c.nodes[2]
	released := c.nodes[3]
	late := c.nodes[4]
	released.binDir = old
	c.startAll(c.nodes[:4]...)
	c.awaitMembership(c.nodes[:4]...)

	refused := func(r *rig, a netip.Addr) {
		t.Helper()
		was := r.countDNSBLRejections(mtaDNSBL, a)
		lab.SendCommands(t.Context(), c.topology.Net, a, r.smtpAddr(a), longTimeouts, []string{"EHLO client.example.net", "MAIL FROM:<sender@example.net>", "RCPT TO:<user2@example.org>", "QUIT"})
		r.eventually("the MTA has logged the rejection", func() bool {
			return r.countDNSBLRejections(mtaDNSBL, a) > was
		})
	}
	for i, r := range []*rig{maker, same} {
		for range 2 {
			refused(r, src[i])
		}
		r.awaitBlock(src[i])
	}
	c.awaitDropping([]*rig{maker, same}, true, src[:2]...)
	late.start()
	c.eventually("the late node has both entries", func() bool {
		return len(late.why(src[0]).Entries) > 0 && len(late.why(src[1]).Entries) > 0
	})
	maker.kill()
	late.kill()
	if err := os.Remove(filepath.Join(late.dir, "state.db")); err != nil {
		t.Fatal(err)
	}
	late.start() // the node must now sync from the surviving peers
	c.eventually("the late node has the entry again", func() bool { return len(late.why(src[0]).Entries) > 0 })
	for _, r := range []*rig{without, late} {
		if w := r.why(src[0]); w.Decision.Drop || r.isDropping(src[0]) || len(w.Entries) == 0 {
			t.Errorf("%s, whose MTA uses no DNSBL: %s", r.host.Name(), w.Words)
		}
	}
	if w := released.why(src[0]); len(w.Entries) > 0 || released.hasSkippedMessages() {
		t.Errorf("0.2.0: %s %q", w.Words, released.tryStatus().Warnings)
	}
	if out := same.mustCtl("why", src[0].String()); !strings.Contains(out, "it is listed on "+mtaDNSBL) {
		t.Errorf("%s", out)
	}
}
