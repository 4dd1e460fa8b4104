//go:build linux

package e2e

import (
	"fmt"
	"net/netip"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/scripts/lab"
)

// firewall returns a function that runs nft on the host.
func (r *rig) firewall() func(args ...string) string {
	r.t.Helper()
	root, err := lab.Root(r.t.Context(), lab.CacheDir(), lab.KindHooks, func(s string) { r.t.Log(s) })
	if err != nil {
		r.t.Skip("skipped: no nft: ", err)
	}
	return func(args ...string) string {
		r.t.Helper()
		out, err := r.host.Command("chroot", append([]string{root, "nft"}, args...)...).CombinedOutput()
		if err != nil {
			r.t.Fatalf("nft %q: %v\n%s", args, err, out)
		}
		return string(out)
	}
}

// spread runs a command on one node and logs how long it takes until all nodes decide accordingly.
func (c *cluster) spread(from *rig, command string, a netip.Addr) (output string) {
	c.t.Helper()
	start := time.Now()
	output = from.must(command, a.String())
	for _, r := range c.nodes {
		c.eventually(fmt.Sprintf("%s has the %s", r.host.Name(), command), func() bool {
			var w control.Why
			return r.client().Get(c.t.Context(), "/v1/why", url.Values{"prefix": {a.String()}}, &w) == nil && w.Decision.Drop == (command == "block")
		})
	}
	c.t.Logf("%s on %s is on all nodes after %s", command, from.host.Name(), time.Since(start).Round(time.Millisecond))
	return output
}

// TestClusterWithoutUDP: blocks and unblocks are shared over TCP, and status names the peer and the port.
func TestClusterWithoutUDP(t *testing.T) {
	runFirst(t)
	const chain = "add table inet test; add chain inet test %[1]s { type filter hook %[1]s priority 0; }; add rule inet test %[1]s udp dport 7946 %[2]s drop;"
	for _, x := range []struct{ name, rules, warning string }{
		{"inbound", fmt.Sprintf(chain, "input", ""), "open UDP port 7946"},
		{"both ways", fmt.Sprintf(chain, "input", "") + fmt.Sprintf(chain, "output", ""), "open UDP port 7946"},
		{"large packets", fmt.Sprintf(chain, "input", "udp length > 500"), "large UDP packets"},
	} {
		t.Run(x.name, func(t *testing.T) {
			c := newCluster(t, 3, 0, 0, "")
			first, closed := c.nodes[0], c.nodes[2]
			nft := closed.firewall()
			nft(x.rules)
			start, src := time.Now(), lab.Sources(lab.Attack4, 200)
			c.spread(first, "block", src[0])
			c.spread(closed, "unblock", src[0])

			list := []string{"block"}
			for _, a := range src[2:] { // these need large datagrams
				list = append(list, a.String())
			}
			first.must(list...)
			c.spread(closed, "block", src[1])
			c.equal(c.nodes...)
			c.spread(first, "unblock", src[1])

			warns := func() bool { return strings.Contains(strings.Join(first.peek().Warnings, "\n"), x.warning) }
			c.eventually("status warns", warns)
			t.Logf("the warning appears after %s", time.Since(start).Round(time.Second))
			if out := first.must("peers"); !strings.Contains(out, "alive, TCP only") || !strings.Contains(out, "mx3 (192.0.2.27:7946)") {
				t.Errorf("peers:\n%s", out)
			}
			if out, code := first.ctl("status", "--check"); code != 1 || !strings.Contains(out, x.warning) {
				t.Errorf("status --check: exit %d\n%s", code, out)
			}
			c.eventually("an unblock is confirmed over TCP", func() bool {
				return strings.Contains(c.spread(first, "unblock", src[2]), "confirmed by 2 of 2 peers")
			})
			nft("delete table inet test")
			c.eventually("the warning ends", func() bool { return !warns() })
		})
	}
}

// TestClusterWithRelease030: the probes and receipts work with the last release, which cannot search its logs for others.
func TestClusterWithRelease030(t *testing.T) {
	programs := needReleased(t, release030)
	c := newCluster(t, 0, 0, 2, "")
	old, current := c.add(c.key, "", noLog), c.add(c.key, "", noLog)
	old.programs = programs
	c.startAll(c.nodes...)
	c.meet(c.nodes...)
	src := lab.Sources(lab.Attack4, 2)
	c.spread(old, "block", src[0])
	c.spread(current, "block", src[1])
	c.spread(old, "unblock", src[1])
	c.eventually("the old node confirms", func() bool {
		return strings.Contains(c.spread(current, "unblock", src[0]), "confirmed by 1 of 1 peers")
	})
	if out, _ := current.ctl("why", "joe@partner.example"); !strings.Contains(out, "The logs of mx1 were not searched: it runs an older release") {
		t.Errorf("why:\n%s", out)
	}
	for _, r := range c.nodes {
		p := ask[control.Peers](r, "peers")
		if n := p.Counters; len(p.Warnings) > 0 || n["malformed"]+n["messages_malformed"]+n["unknown_kind"] > 0 {
			t.Errorf("%s: warnings %q, counters %v", r.host.Name(), p.Warnings, n)
		}
	}
}
