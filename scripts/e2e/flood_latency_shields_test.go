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

// shield is what protects the mail server in a fire.
type shield struct {
	name   string
	config string             // of the agent
	raise  func(r *rig) guard // with a mail server that runs
}

// guard is a shield at work.
type guard struct {
	cpu    func() (time.Duration, error)
	blocks func() (all, honest int)
}

// honestNetworks are how the addresses of lab.Senders4 and lab.Senders6 begin.
var honestNetworks = []string{"203.0.113.", "2001:db8:600d:"}

var shields = []shield{
	{name: "none", raise: func(*rig) guard {
		return guard{cpu: func() (time.Duration, error) { return 0, nil }, blocks: func() (all, honest int) { return 0, 0 }}
	}},
	{name: "fail2ban", raise: func(r *rig) guard {
		root, err := lab.Root(r.t.Context(), lab.CacheDir(), lab.KindFail2ban, func(s string) { r.t.Log(s) })
		if err != nil {
			r.t.Fatal(err)
		}
		f, err := lab.ShieldWithFail2ban(r.t.Context(), r.host, root, filepath.Join(r.dir, "fail2ban"), r.mta.LogPath())
		if err != nil {
			r.t.Fatal(err)
		}
		r.t.Logf("%s, nftables %s", f.Name(), f.Nft())
		return guard{f.CPU, func() (all, honest int) {
			for _, n := range honestNetworks {
				honest += f.BansIn(n)
			}
			return f.Bans(), honest
		}}
	}},
	{name: "mxshield, flood: off", config: "limits: {flood: off}\n", raise: raiseAgent},
	{name: "mxshield, flood: auto", config: "limits: {flood: auto}\n", raise: raiseAgent},
}

// released020 is chosen by name only.
var released020 = shield{name: "mxshield 0.2.0", config: "limits: {flood: auto}\n", raise: func(r *rig) guard {
	r.programs = needReleased(r.t, release020)
	return raiseAgent(r)
}}

// chosenShields are those in whose name one of the comma-separated parts stands, or all.
func chosenShields(parts string) []shield {
	if parts == "" {
		return shields
	}
	return slices.DeleteFunc(append(slices.Clone(shields), released020), func(s shield) bool {
		return !slices.ContainsFunc(strings.Split(parts, ","), func(p string) bool { return strings.Contains(s.name, p) })
	})
}

func raiseAgent(r *rig) guard {
	r.start()
	return guard{
		cpu: func() (time.Duration, error) { return lab.ProcessCPU(r.agent.Process.Pid) },
		blocks: func() (all, honest int) {
			list := r.must("list", "--limit", "0")
			for _, n := range honestNetworks {
				honest += strings.Count(list, n)
			}
			return r.status().Blocks.Blocks, honest
		},
	}
}

// prove fails unless the shield locks out somebody who guesses recipients.
func (r *rig) prove(guesser netip.Addr, to netip.AddrPort) {
	r.t.Helper()
	r.eventually(guesser.String()+" is locked out", func() bool {
		lab.Dictionary(r.t.Context(), r.top.Net, guesser, to, lab.DictionaryOptions{Talk: brief, Recipients: 30})
		ctx, cancel := context.WithTimeout(r.t.Context(), 700*time.Millisecond)
		defer cancel()
		c, err := r.top.Net.Dial(ctx, guesser, to)
		if err == nil {
			c.Close()
		}
		return err != nil
	})
}

// proveForged fails unless forged SYNs arrive and nobody goes on with their connections.
func (r *rig) proveForged(from netip.Prefix, to netip.AddrPort) {
	r.t.Helper()
	capture, err := r.host.Capture(to.Port())
	if err != nil {
		r.t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(r.t.Context(), 500*time.Millisecond)
	defer cancel()
	sent, err := r.top.Net.ForgeSYNs(ctx, from, to, 200)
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
		r.t.Fatalf("%d forged SYNs were sent, %d came, and %d other packets from their addresses", sent, syns, others)
	}
}
