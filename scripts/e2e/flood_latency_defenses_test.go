//go:build linux

package e2e

import (
	"context"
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
	inContainer bool                        // whether Postfix runs in a container, behind DNAT
	start       func(r *rig) runningDefense // called once the MTA is running
}

// runningDefense provides measurements of a defense that has been started.
type runningDefense struct {
	cpuTime     func() (time.Duration, error)
	countBlocks func() (all, legitimate int)
}

// legitimatePrefixes are the textual prefixes of the addresses in lab.Senders4 and lab.Senders6.
var legitimatePrefixes = []string{"203.0.113.", "2001:db8:600d:"}

var defenses = []defense{
	{name: "none", start: func(*rig) runningDefense {
		return runningDefense{cpuTime: func() (time.Duration, error) { return 0, nil }, countBlocks: func() (all, legitimate int) { return 0, 0 }}
	}},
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
	{name: "mxshield, flood: off", config: "limits: {flood: off}\n", start: startAgentDefense},
	{name: "mxshield, flood: auto", config: "limits: {flood: auto}\n", start: startAgentDefense},
}

// release020Defense is mxshield 0.2.0. It runs only if it is selected by name.
var release020Defense = defense{name: "mxshield 0.2.0", config: "limits: {flood: auto}\n", start: func(r *rig) runningDefense {
	r.binDir = requireRelease(r.t, release020)
	return startAgentDefense(r)
}}

// containerDefense protects a Postfix in a container. It runs only if it is selected by name.
var containerDefense = defense{name: "mxshield, Postfix in a container", config: "limits: {flood: auto}\n", inContainer: true, start: startAgentDefense}

// selectDefenses returns the defenses whose name contains one of the comma-separated parts, or the default set if parts
// is empty.
func selectDefenses(parts string) []defense {
	if parts == "" {
		return defenses
	}
	return slices.DeleteFunc(append(slices.Clone(defenses), release020Defense, containerDefense), func(s defense) bool {
		return !slices.ContainsFunc(strings.Split(parts, ","), func(p string) bool { return strings.Contains(s.name, p) })
	})
}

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
	r.eventually(guesser.String()+" is locked out", func() bool {
		lab.RunDictionaryAttack(r.t.Context(), r.topology.Net, guesser, to, lab.DictionaryOptions{Talk: shortTimeouts, Recipients: 30})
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
