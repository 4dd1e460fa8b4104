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
	"testing"
	"time"

	"github.com/mxshield/mxshield/scripts/internal/harness"
	"github.com/mxshield/mxshield/scripts/lab"
	"github.com/mxshield/mxshield/scripts/testenv"
)

// TestProxyIsNotBlockedForIdleFlood fills Postfix with idle clients that connect through HAProxy on a public address.
// The host also has direct mail, so the agent needs evidence for the proxy: Postfix's settings, or the proxy's share of
// the mail in the old log.
func TestProxyIsNotBlockedForIdleFlood(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	t.Parallel()
	for _, tt := range []struct {
		name          string
		proxyProtocol bool // whether Postfix's settings are the evidence, instead of the old log
	}{
		{name: "PROXY protocol", proxyProtocol: true},
		{name: "old log"},
	} {
		t.Run(tt.name, func(t *testing.T) {
			proxy := netip.MustParseAddr("203.0.113.200")
			r := newRig(t, lab.Options{ProcessLimit: 20}, autoFloodConfig)

			// Five clients deliver mail directly. Without the PROXY protocol, most logged mail is from the proxy.
			clients := lab.Sources(lab.Senders4, 5)
			serverOption := ""
			if tt.proxyProtocol {
				r.enableSmtpdProxyProtocol()
				serverOption = "send-proxy"
			} else {
				clients = append(clients, slices.Repeat([]netip.Addr{proxy}, 40)...)
			}
			r.writeDailyMail(clients)

			front := r.startPlainHAProxy(proxy, serverOption)
			r.start()
			r.awaitLogRead()

			// Idle clients fill Postfix through the proxy.
			ctx, cancel := context.WithTimeout(t.Context(), 22*time.Second)
			defer cancel()
			var bots sync.WaitGroup
			for _, bot := range lab.Sources(lab.Attack4, 30) {
				bots.Go(func() {
					for ctx.Err() == nil {
						idleOnPort(ctx, r.topology.Net, bot, front)
						harness.Sleep(ctx, 200*time.Millisecond)
					}
				})
			}
			bots.Wait()

			mailLog, _ := os.ReadFile(r.mta.LogPath())
			if !strings.Contains(string(mailLog), "has reached its process limit") {
				t.Error("Postfix has not reached its process limit, want the flood to fill it")
			}

			// The proxy is not blocked, and mail through it arrives.
			r.awaitLogRead()
			if why := r.why(proxy); why.Decision.Drop {
				t.Fatalf("the proxy is blocked, want no block: %s", why.Words)
			}
			r.expectDelivery(lab.Legitimate4, front, lab.LegitimateOptions{Talk: longTimeouts})
		})
	}
}

// enableSmtpdProxyProtocol makes smtpd expect a PROXY protocol header on each connection.
func (r *rig) enableSmtpdProxyProtocol() {
	r.t.Helper()
	postfix := r.mta.(*lab.Postfix)
	if _, err := postfix.Run("postconf", "-e", "smtpd_upstream_proxy_protocol=haproxy"); err != nil {
		r.t.Fatal(err)
	}
	if err := postfix.Reload(r.t.Context()); err != nil {
		r.t.Fatal(err)
	}
}

// startPlainHAProxy starts HAProxy without health checks, and returns the address for its clients. It connects to the
// mail host from source, and has serverOption in the server line of its config.
func (r *rig) startPlainHAProxy(source netip.Addr, serverOption string) netip.AddrPort {
	r.t.Helper()
	root := requireRootFS(r.t, lab.KindHAProxy)

	front := netip.AddrPortFrom(lab.Router4, 2525)
	config := fmt.Sprintf(haproxyConfig, front, mxAddr, serverOption, source)
	config = strings.Replace(config, " check inter ", " no-check inter ", 1)
	if err := lab.StartHAProxy(r.t.Context(), r.topology.Net, root, r.dir, config); err != nil {
		r.t.Fatal(err)
	}
	return front
}

// writeDailyMail replaces Postfix's log with nine days on which each of the clients delivered a message.
func (r *rig) writeDailyMail(clients []netip.Addr) {
	r.t.Helper()
	var log strings.Builder
	for age := 9; age > 0; age-- {
		for i, client := range clients {
			// The messages are spread evenly over the day.
			offset := time.Duration(i) * 24 * time.Hour / time.Duration(len(clients))
			at := time.Now().AddDate(0, 0, -age).Add(offset)
			id := age*len(clients) + i
			log.WriteString(harness.LoggedMessage(lab.KindPostfix, at, id, client))
		}
	}
	if err := os.WriteFile(r.mta.LogPath(), []byte(log.String()), 0o644); err != nil {
		r.t.Fatal(err)
	}
}
