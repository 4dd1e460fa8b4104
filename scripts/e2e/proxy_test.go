//go:build linux

package e2e

import (
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/mxshield/mxshield/scripts/lab"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// haproxyConfig has a health check that sends EHLO after the first line of postscreen's greeting, which is a pregreet.
const haproxyConfig = `defaults
  mode tcp
  timeout connect 30s
  timeout check 30s
  timeout client 1m
  timeout server 1m
listen smtp
  bind %s
  option tcp-check
  tcp-check expect string 220
  tcp-check send "EHLO check.example.net\r\n"
  tcp-check expect rstring [25][0-9][0-9]
  server mx %s %s source %s check inter 300ms fall 1000000
`

// TestProxyIsNeverBlocked puts HAProxy on a public address in front of postscreen. The agent is installed after the
// health checks have begun, so that it finds their pregreets in the log before it has seen a connection.
func TestProxyIsNeverBlocked(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		header    string
		proxy, mx netip.Addr
	}{
		{header: "send-proxy", proxy: netip.MustParseAddr("203.0.113.200"), mx: lab.MX4},
		{header: "send-proxy-v2", proxy: netip.MustParseAddr("2001:db8:600d:200::1"), mx: lab.MX6},
	} {
		t.Run(tt.header, func(t *testing.T) { testProxyIsNeverBlocked(t, tt.header, tt.proxy, tt.mx) })
	}
}

// enablePostscreenProxyScript makes a running postscreen expect the PROXY protocol.
const enablePostscreenProxyScript = "postconf -e postscreen_upstream_proxy_protocol=haproxy && postfix reload"

// testProxyIsNeverBlocked has HAProxy connect from proxy to mx. Its option header selects the PROXY protocol version.
func testProxyIsNeverBlocked(t *testing.T, header string, proxy, mx netip.Addr) {
	r := newRig(t, lab.Options{Postscreen: true}, "")
	out, err := r.mta.(*lab.Postfix).Run("sh", "-c", enablePostscreenProxyScript)
	if err != nil {
		t.Fatalf("enable the PROXY protocol: %v: %s", err, out)
	}

	root := requireRootFS(t, lab.KindHAProxy)
	front := netip.AddrPortFrom(lab.Router4, 2525)
	server := fmt.Sprintf("%s:25", mx) // HAProxy takes the last colon as the separator
	config := fmt.Sprintf(haproxyConfig, front, server, header, proxy.String()+":0")
	mustSucceed(t, lab.StartHAProxy(t.Context(), r.topology.Net, root, r.dir, config))
	r.eventually("the log has three pregreets of the proxy", func() bool {
		log, _ := os.ReadFile(r.mta.LogPath())
		return strings.Count(string(log), "PREGREET") >= 3
	})

	// The agent first sees only the health checks, and exempts the proxy once that has relayed mail.
	r.start()
	r.eventually("why mentions the health checks", func() bool {
		out, _ := r.ctl("why", proxy.String())
		return strings.Contains(out, "health checks")
	})
	r.mustDeliver(lab.Legitimate4, front, lab.LegitimateOptions{Talk: longTimeouts})
	r.eventually("the block from the first health checks is withdrawn", func() bool {
		b, _ := os.ReadFile(r.agentLogPath)
		log := string(b)
		return strings.Count(log, `"client blocked"`) == strings.Count(log, `"client unblocked"`)
	})
	r.eventually("status shows the proxy", func() bool {
		out, _ := r.ctl("status")
		return strings.Contains(out, "proxy that has relayed mail")
	})

	// After a restart the port is filtered at once, so only the exemption lets the proxy through.
	r.stop()
	r.start()
	attacker := lab.Sources(lab.Attack4, 1)[0]
	r.runDictionaryAttack(attacker, front, lab.DictionaryOptions{Talk: longTimeouts, Recipients: 30})
	r.awaitBlock(attacker)

	// Neither a feed nor a block of its network affects the proxy.
	network := netip.PrefixFrom(proxy, proxy.BitLen()-4).Masked() // 16 addresses
	feed := filepath.Join(r.dir, "feed.txt")
	mustSucceed(t, os.WriteFile(feed, []byte(proxy.String()+"\n"), 0o644))
	r.mustCtl("feed", "set", "test", "--file", feed)
	r.mustCtl("block", network.String())
	if !r.connectTimesOut(proxy.Next(), netip.AddrPortFrom(mx, 25)) {
		t.Errorf("%s is in the blocked network %s, but can connect", proxy.Next(), network)
	}
	r.mustDeliver(lab.Legitimate4, front, lab.LegitimateOptions{Talk: longTimeouts})

	// The health checks do not count against the proxy's neighbors, such as the first address after that network.
	neighbor := network.Addr()
	for network.Contains(neighbor) {
		neighbor = neighbor.Next()
	}
	r.expectNoBlockEntry("after the proxy's health checks", neighbor)
	why, _ := r.ctl("why", proxy.String())
	expectContains(t, "why", why, "never blocked: proxy that has relayed mail")
}

// TestProxyListenerLeavesTheDirectListenerFiltered has a PROXY listener on all addresses and a direct listener on one
// of them. The host that relays mail also attacks, so it may or may not be the operator's proxy.
func TestProxyListenerLeavesTheDirectListenerFiltered(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	proxy := netip.MustParseAddr("203.0.113.200")
	direct := netip.MustParseAddrPort("192.0.2.26:25")
	r := newRig(t, lab.Options{}, "")
	mustSucceed(t, r.topology.MX[0].AddAddr("eth0", netip.PrefixFrom(direct.Addr(), 24)))

	// This master.cf entry turns the PROXY protocol off for the direct listener.
	service := fmt.Sprintf("%s/inet=%[1]s inet n - n - - smtpd -o smtpd_upstream_proxy_protocol=", direct)
	if out, err := r.mta.(*lab.Postfix).Run("postconf", "-M", service); err != nil {
		t.Fatalf("add the direct listener: %v: %s", err, out)
	}
	r.enableSmtpdProxyProtocol()
	front := r.startPlainHAProxy(proxy, "send-proxy")
	r.start()

	attackDirectly := func(from netip.Addr) {
		t.Helper()
		r.runDictionaryAttack(from, direct, lab.DictionaryOptions{Talk: longTimeouts, Recipients: 30})
		r.awaitBlock(from)
		if !r.connectTimesOut(from, direct) {
			t.Errorf("%s can connect to the direct listener, want its packets dropped", from)
		}

		// The filter is reloaded after the block, and why shows what it does.
		r.eventually(fmt.Sprintf("why %s names the unfiltered listener %s", from, mxAddr), func() bool {
			out, _ := r.ctl("why", from.String())
			return strings.Contains(out, mxAddr.String())
		})
	}

	// Mail arrives through the proxy before the agent knows it.
	attackDirectly(lab.Sources(lab.Attack4, 1)[0])
	r.mustDeliver(lab.Legitimate4, front, lab.LegitimateOptions{Talk: longTimeouts})
	r.eventually("the proxy is exempt", func() bool { return r.isNeverBlocked(proxy) })

	// Mail also arrives while the proxy is blocked on the direct listener, and the operator is asked to decide.
	attackDirectly(proxy)
	r.mustDeliver(lab.Legitimate4, front, lab.LegitimateOptions{Talk: longTimeouts})
	r.expectCtl(checkWarning, "`allow: [203.0.113.200]`", "status", "--check")
}
