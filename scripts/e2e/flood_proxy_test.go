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
	for name, header := range map[string]string{"PROXY protocol": "send-proxy", "old log": ""} {
		t.Run(name, func(t *testing.T) {
			proxy := netip.MustParseAddr("203.0.113.200")
			r := newRig(t, lab.Options{ProcessLimit: 20}, "limits: {flood: auto}\n")
			clients := lab.Sources(lab.Senders4, 5)
			if header == "" {
				clients = append(clients, slices.Repeat([]netip.Addr{proxy}, 40)...)
			} else {
				r.enableSmtpdProxyProtocol()
			}
			r.writeDailyMail(clients)
			front := r.startPlainHAProxy(proxy, header)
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

// startPlainHAProxy starts HAProxy without health checks, and returns the address for its clients.
func (r *rig) startPlainHAProxy(source netip.Addr, header string) netip.AddrPort {
	r.t.Helper()
	root := requireRootFS(r.t, lab.KindHAProxy)

	front := netip.AddrPortFrom(lab.Router4, 2525)
	config := fmt.Sprintf(haproxyConfig, front, mxAddr, header, source)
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
			at := time.Now().AddDate(0, 0, -age).Add(time.Duration(i) * 24 * time.Hour / time.Duration(len(clients)))
			log.WriteString(harness.LoggedMessage(lab.KindPostfix, at, age*len(clients)+i, client))
		}
	}
	if err := os.WriteFile(r.mta.LogPath(), []byte(log.String()), 0o644); err != nil {
		r.t.Fatal(err)
	}
}
