//go:build linux

package e2e

import (
	"context"
	"fmt"
	"net/netip"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/mxshield/mxshield/scripts/lab"
)

// defense is a way of protecting the MTA during a flood, such as fail2ban or mxshield.
type defense struct {
	name        string
	config      string                      // agent config
	postscreen  bool                        // whether postscreen listens on port 25
	inContainer bool                        // whether Postfix runs in a container, behind DNAT
	start       func(r *rig) runningDefense // called once the MTA is running
}

// runningDefense provides measurements of a defense that has been started. Its fields are nil if only Postfix
// runs.
type runningDefense struct {
	cpuTime     func() (time.Duration, error)
	countBlocks func() (all, legitimate int)
}

// legitimatePrefixes are the textual prefixes of the addresses in lab.Senders4 and lab.Senders6.
var legitimatePrefixes = []string{"203.0.113.", "2001:db8:600d:"}

// defaultDefenses are compared unless MXSHIELD_SHIELDS selects others.
var defaultDefenses = []defense{
	{name: "none", start: startNoDefense},
	{name: "fail2ban", start: func(r *rig) runningDefense {
		root, err := lab.Root(r.t.Context(), lab.CacheDir(), lab.KindFail2ban, func(s string) { r.t.Log(s) })
		if err != nil {
			r.t.Fatal(err)
		}
		f, err := lab.StartFail2banWithNftables(r.t.Context(), r.host, root, filepath.Join(r.dir, "fail2ban"), r.mta.LogPath())
		if err != nil {
			r.t.Fatal(err)
		}
		r.t.Logf("%s, nftables %s", f.Name(), f.NftablesVersion())
		return runningDefense{f.CPUTime, func() (all, legitimate int) {
			for _, n := range legitimatePrefixes {
				legitimate += f.BansWithPrefix(n)
			}
			return f.BanCount(), legitimate
		}}
	}},
	{name: "postscreen", postscreen: true, start: startNoDefense},
	{name: "mxshield, flood: auto", config: "limits: {flood: auto}\n", start: startAgentDefense},
	{name: "postscreen + mxshield", postscreen: true, config: "limits: {flood: auto}\n", start: startAgentDefense},
}

var allDefenses = append(slices.Clone(defaultDefenses),
	defense{name: "mxshield, flood: off", config: "limits: {flood: off}\n", start: startAgentDefense},
	defense{name: "mxshield, Postfix in a container", config: "limits: {flood: auto}\n", inContainer: true, start: startAgentDefense},
)

func defenseNames() (names []string) {
	for _, s := range allDefenses {
		names = append(names, s.name)
	}
	return names
}

// selectDefenses returns the defenses whose name contains one of the comma-separated parts. The value "all" selects
// every defense, and "" the default ones.
func selectDefenses(parts string) []defense {
	switch parts {
	case "":
		return defaultDefenses
	case "all":
		return allDefenses
	}
	return slices.DeleteFunc(slices.Clone(allDefenses), func(s defense) bool {
		return !slices.ContainsFunc(strings.Split(parts, ","), func(p string) bool { return strings.Contains(s.name, p) })
	})
}

// postscreenSettings enables the tests before the greeting, as POSTSCREEN_README describes. The action drop frees a
// screening slot sooner than enforce does. The tests after the greeting stay disabled, because they defer every new
// client. All limits have their default values.
var postscreenSettings = map[string]string{
	"postscreen_greet_wait":   "${stress?{2}:{6}}s", // Postfix's default, which the lab otherwise shortens
	"postscreen_greet_action": "drop",
	"postscreen_dnsbl_sites":  mtaDNSBL,
	"postscreen_dnsbl_action": "drop",
}

// postfixOptionsForFlood returns the Postfix configuration for a scenario and a defense. If the attackers are listed and
// postscreen is not used, smtpd queries the DNSBL.
func postfixOptionsForFlood(f floodScenario, s defense) lab.Options {
	o := lab.Options{AuthOnMX: true, TLS: true, ProcessLimit: mailServerProcesses, Postscreen: s.postscreen}
	switch {
	case s.postscreen:
		o.Main = postscreenSettings
	case f.attack.listed:
		o.Main = postfixWithDNSBL(mtaDNSBL).Main
	}
	return o
}

// verifyPostscreen fails the test unless postscreen rejects a pregreet from the given address and has every known sender
// in its cache.
func (r *rig) verifyPostscreen(f floodScenario, spambot netip.Addr) {
	r.t.Helper()
	if got := lab.Pregreet(r.t.Context(), r.topology.Net, spambot, f.target(), lab.PregreetOptions{Talk: longTimeouts}); got.Ended != 1 {
		r.t.Fatalf("postscreen did not drop a client that pregreets: %+v", got)
	}
	known, _ := f.legitimateSenders()
	for _, a := range known {
		r.eventually(a.String()+" is in postscreen's cache", func() bool { return countLines(r.t, r.mta.LogPath(), "PASS OLD ["+a.String()+"]") > 0 })
	}
}

func startNoDefense(*rig) runningDefense { return runningDefense{} }

func startAgentDefense(r *rig) runningDefense {
	r.start()
	return runningDefense{
		cpuTime: func() (time.Duration, error) { return lab.ProcessCPU(r.agent.Process.Pid) },
		countBlocks: func() (all, legitimate int) {
			list := r.mustCtl("list", "--limit", "0")
			for _, n := range legitimatePrefixes {
				legitimate += strings.Count(list, n)
			}
			return r.status().Blocks.Blocks, legitimate
		},
	}
}

// verifyDefenseBlocks fails the test unless the defense blocks a dictionary attack from the given address.
func (r *rig) verifyDefenseBlocks(guesser netip.Addr, to netip.AddrPort) {
	r.t.Helper()
	// The recipients are pipelined, so that the block cannot interrupt the session and cause a long timeout.
	guesses := ""
	for i := range 15 {
		guesses += fmt.Sprintf("RCPT TO:<guess%d@example.org>\r\n", i)
	}
	lab.SendCommands(r.t.Context(), r.topology.Net, guesser, to, attackerTimeouts, []string{"EHLO client.example.net", "MAIL FROM:<sender@example.net>", guesses + "QUIT"})
	r.eventually(guesser.String()+" is locked out", func() bool {
		ctx, cancel := context.WithTimeout(r.t.Context(), 700*time.Millisecond)
		defer cancel()
		c, err := r.topology.Net.Dial(ctx, guesser, to)
		if err == nil {
			c.Close()
		}
		return err != nil
	})
}

// verifySpoofedSYNsArrive fails the test unless spoofed SYNs reach the mail host and no other packets follow from their
// addresses.
func (r *rig) verifySpoofedSYNsArrive(from netip.Prefix, to netip.AddrPort) {
	r.t.Helper()
	capture, err := r.host.Capture(to.Port())
	if err != nil {
		r.t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(r.t.Context(), 500*time.Millisecond)
	defer cancel()
	sent, err := r.topology.Net.SendSpoofedSYNs(ctx, from, to, 200)
	if err != nil {
		r.t.Fatal(err)
	}
	all, err := capture.Stop()
	if err != nil {
		r.t.Fatal(err)
	}
	syns, others := 0, 0
	for _, s := range all {
		switch {
		case !from.Contains(s.From.Addr()):
		case s.SYN:
			syns++
		default:
			others++
		}
	}
	if sent == 0 || syns != sent || others > 0 {
		r.t.Fatalf("%d spoofed SYNs were sent, %d arrived, along with %d other packets from their addresses", sent, syns, others)
	}
}
