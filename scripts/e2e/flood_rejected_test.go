//go:build linux

package e2e

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/mxshield/mxshield/scripts/lab"
)

// answersAs gives the agent a program of the mail server's package, which reads the mail server's own config.
func (r *rig) answersAs(t *testing.T, kind lab.Kind, program, conf, target string) {
	t.Helper()
	root, err := lab.Root(t.Context(), lab.CacheDir(), kind, func(string) {})
	if err != nil {
		t.Fatal(err)
	}
	script := fmt.Sprintf("#!/bin/sh\nexec unshare -m sh -c 'mount --bind %s %s%s && exec chroot %[2]s /usr/sbin/%s \"$@\"' x \"$@\"\n",
		filepath.Join(r.dir, "mta", conf), root, target, program)
	if err := os.WriteFile(filepath.Join(r.mta.Bin(), program), []byte(script), 0o755); err != nil {
		t.Fatal(err)
	}
}

// refusers are mail servers that take all clients at once, and answer 421 when they are full.
var refusers = []struct {
	name  string
	start func(t *testing.T, flood string) *rig
}{
	{"exim", func(t *testing.T, flood string) *rig {
		d := daemon{name: "exim", kind: lab.KindExim, log: eximLog, config: "limits: {flood: " + flood + "}\n"}
		r := d.rig(t)
		r.answersAs(t, lab.KindExim, "exim4", "conf/exim4", "/etc/exim4")
		return r
	}},
	{"postscreen", func(t *testing.T, flood string) *rig {
		o := lab.Options{Postscreen: true, ProcessLimit: 20, Main: map[string]string{"postscreen_greet_wait": "1s"}}
		return newRig(t, o, "limits: {flood: "+flood+"}\n")
	}},
}

// TestFloodRefused: while strangers want all places of such a server, a known sender gets one. Without limits.flood he gets hardly any. With
// it he may be turned away when strangers come between two looks of the agent.
func TestFloodRefused(t *testing.T) {
	runAlone(t)
	for _, c := range refusers {
		t.Run(c.name, func(t *testing.T) {
			r := c.start(t, "auto")
			r.start()
			r.regular()
			r.kill()
			r.start()
			r.eventually("the sender is known", func() bool { return r.status().Flood.Known > 0 })
			ctx, cancel := context.WithCancel(t.Context())
			var all sync.WaitGroup
			defer all.Wait()
			defer cancel()
			for i, a := range lab.Sources(lab.Attack4, 150) {
				to := mx
				if c.name == "exim" && i%2 == 0 { // its limit is for all ports together
					to = sub
				}
				all.Go(func() {
					for ctx.Err() == nil {
						sitAt(ctx, r.top.Net, a, to)
					}
				})
			}
			r.eventually("strangers wait", func() bool { s := r.status(); return !s.Flood.Since.IsZero() && s.Packets["drop_stranger"] > 0 })
			r.eventually("there is room", func() bool { s := r.status(); return s.Flood.Strangers+s.FloodSubmission.Strangers <= 17 })
			send := func() int {
				return lab.Honest(ctx, r.top.Net, lab.Honest4, mx, lab.HonestOptions{Talk: patient}).Accepted
			}
			// In the first seconds he may be turned away.
			r.eventually("the sender is served", func() bool { return send()+send()+send()+send()+send() == 5 })
			accepted := 0
			for range 30 {
				accepted += send()
				time.Sleep(50 * time.Millisecond)
			}
			if accepted < 24 {
				t.Errorf("%d of 30 messages of a known sender were accepted", accepted)
			}
			if s := r.status().Flood; s.Room > 20 {
				t.Errorf("the limit of 20 is not known: %+v", s)
			}
		})
	}
}

// TestFireRefused is TestFire at such servers.
func TestFireRefused(t *testing.T) {
	runAlone(t)
	if os.Getenv("MXSHIELD_FIRE") == "" {
		t.Skip("skipped: it prints figures only; MXSHIELD_FIRE=1 runs it")
	}
	for _, c := range refusers {
		for _, flood := range []string{"off", "auto"} {
			t.Run(c.name+"/"+flood, func(t *testing.T) {
				r := c.start(t, flood)
				r.start()
				r.regular()
				r.kill() // it learns who is known when it starts
				g, f := raiseAgent(r), fire{attacks[0], 4094, ""}
				res := newFigures(f, shield{name: c.name + ", flood: " + flood})
				r.flood(f, lab.Forged4, res, r.account(g, res))
				t.Log(res)
			})
		}
	}
}

// TestFloodUnseen: without a listener, a note says that floods of a mail server in a container would not be detected. It is no warning.
func TestFloodUnseen(t *testing.T) {
	r := bareRig(t, "limits: {flood: auto}\n")
	r.start()
	const words = "nothing listens on a protected port here"
	r.eventually("status says so", func() bool {
		return slices.ContainsFunc(r.status().Notes, func(n string) bool { return strings.HasPrefix(n, words) })
	})
	out, err := r.host.Command(filepath.Join(binaries, "mxshield-agent"), "check", "--config", filepath.Join(r.dir, "conf.yaml")).CombinedOutput()
	if !strings.Contains(string(out), "note: "+words) || !strings.Contains(string(out), "floods are not detected") || strings.Contains(string(out), "WARNING: "+words) {
		t.Errorf("check: %v\n%s", err, out)
	}
}
