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

// serveRBLDNSD serves DNSBLs to both the MTA and the agent with rbldnsd. zones maps each zone to its ip4set entries.
// The returned function replaces the entries of a zone.
func (r *rig) serveRBLDNSD(zones map[string]string) (update func(zone, entries string)) {
	r.t.Helper()
	root := requireRootFS(r.t, lab.KindDNS)
	const soa = "$SOA 300 ns.example.net root.example.net 1 600 300 86400 60\n"
	datasets := map[string]map[string]string{}
	for zone, entries := range zones {
		datasets[zone] = map[string]string{"ip4set": soa + entries}
	}

	dir := filepath.Join(r.dir, "rbldnsd")
	if err := os.Mkdir(dir, 0o755); err != nil {
		r.t.Fatal(err)
	}
	addr := netip.MustParseAddrPort(mtaResolver + ":53")
	server, err := lab.StartRBLDNSD(r.t.Context(), r.host, root, dir, addr, datasets)
	if err != nil {
		r.t.Fatal(err)
	}

	return func(zone, entries string) {
		r.t.Helper()
		if err := os.WriteFile(filepath.Join(dir, zone+".ip4set"), []byte(soa+entries), 0o644); err != nil {
			r.t.Fatal(err)
		}
		if err := server.Reload(); err != nil {
			r.t.Fatal(err)
		}
	}
}

// ip4set returns rbldnsd entries that list the test entry and the clients with a return code.
func ip4set(code string, clients ...netip.Addr) string {
	text := ":" + code + ":listed\n127.0.0.2\n"
	for _, a := range clients {
		text += fmt.Sprintln(a)
	}
	return text
}

const (
	zenZone       = "zen.spamhaus.org"
	barracudaZone = "b.barracudacentral.org"

	// rejectsResolver is the data of a zone that answers every query with openResolverCode.
	rejectsResolver = ":" + openResolverCode + ":Error: open resolver\n0.0.0.0/1\n128.0.0.0/1\n"

	// sameResolverConfig makes the agent use the MTA's resolver.
	sameResolverConfig = "dns: {resolvers: [" + mtaResolver + "]}\n"
)

// TestPostscreenWithWeightedLists uses the DNSBL settings of iRedMail, with which postscreen logs no list. The agent
// must attribute each block to the working list with the highest weight that lists the client.
func TestPostscreenWithWeightedLists(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	t.Parallel()

	src := lab.Sources(lab.Attack4, 2)
	onBoth, onBarracuda := src[0], src[1]
	for name, tt := range map[string]struct {
		zenData        string
		wantZone       string // to which the block of onBoth is attributed
		wantZenWarning bool
	}{
		"both lists work":        {zenData: ip4set("127.0.0.4", onBoth), wantZone: zenZone},
		"the heavier list fails": {zenData: rejectsResolver, wantZone: barracudaZone, wantZenWarning: true},
	} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t, lab.Options{
				Postscreen: true,
				Main: awaitingDNSBLs(map[string]string{
					"postscreen_dnsbl_sites":     zenZone + "=127.0.0.[2..11]*3 " + barracudaZone + "=127.0.0.2*2",
					"postscreen_dnsbl_threshold": "2",
					"postscreen_dnsbl_action":    "drop",
				}),
			}, sameResolverConfig)
			r.serveRBLDNSD(map[string]string{zenZone: tt.zenData, barracudaZone: ip4set("127.0.0.2", src...)})
			r.start()

			for range 2 {
				r.runRejectedSession(zenZone, onBoth)
				r.runRejectedSession(zenZone, onBarracuda)
			}

			r.expectDNSBLBlock(tt.wantZone, onBoth)
			r.expectDNSBLBlock(barracudaZone, onBarracuda)
			if tt.wantZenWarning {
				r.awaitWarning(zenZone, "resolver")
			}
		})
	}
}

// TestSpamhausDQS has Postfix query a zone with an access key, which it hides in one of the documented ways or logs.
// The agent must block by that zone under its public name, and must never reveal the key.
func TestSpamhausDQS(t *testing.T) {
	testenv.Require(t, testenv.Slow)
	t.Parallel()

	const (
		key  = "abcdefgh0123456789abcdefgh"
		zone = key + ".zen.dq.spamhaus.net"
		site = zone + "=127.0.0.[2..11]"
	)
	for name, tt := range map[string]struct {
		options lab.Options
		logged  string // name of the DNSBL in Postfix's log
	}{
		"postscreen_dnsbl_reply_map": {
			options: lab.Options{Postscreen: true, Main: awaitingDNSBLs(map[string]string{
				"postscreen_dnsbl_sites":     site,
				"postscreen_dnsbl_action":    "enforce",
				"postscreen_dnsbl_reply_map": "inline:{" + zone + "=" + zenZone + "}",
			})},
			logged: zenZone,
		},
		"rbl_reply_maps": {
			options: lab.Options{Main: map[string]string{
				"smtpd_client_restrictions": "reject_rbl_client " + barracudaZone + ", reject_rbl_client " + site,
				"rbl_reply_maps": "static:{554 $$rbl_class $$rbl_what blocked using ZEN - " +
					"see https://check.example.net/ for details}",
			}},
			logged: "ZEN",
		},
		"key in the log": {
			options: postfixWithDNSBL(site),
			logged:  zone,
		},
	} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t, tt.options, sameResolverConfig+noProvidersConfig)
			client := lab.Sources(lab.Attack4, 1)[0]
			r.serveRBLDNSD(map[string]string{
				zone:          ip4set("127.0.0.4", client),
				zenZone:       rejectsResolver,     // the public zone cannot confirm the listing
				barracudaZone: ip4set("127.0.0.2"), // lists no client
			})
			r.start()

			r.runRejectedSession(tt.logged, client)
			r.runRejectedSession(tt.logged, client)
			r.expectDNSBLBlock(zenZone, client)
			r.expectNoWarnings()

			// The key appears in no output.
			expectLacks(t, "the agent's log", readFile(t, r.agentLogPath), key)
			for _, args := range [][]string{
				{"status"}, {"list"}, {"why", client.String()}, {"lookup", client.String()}, {"why", "example.net"},
			} {
				out, _ := r.ctl(append(args, "-o", "json")...)
				expectLacks(t, strings.Join(args, " "), out, key)
			}
		})
	}
}

// awaitingDNSBLs adds settings with which postscreen waits for the DNSBLs even on a loaded machine. It stops waiting
// when they have answered, but only if it has no pregreet test to make.
func awaitingDNSBLs(settings map[string]string) map[string]string {
	settings["postscreen_greet_banner"] = ""
	settings["postscreen_greet_wait"] = "10s"
	return settings
}
