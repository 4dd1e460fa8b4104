package offline

import (
	"context"
	"encoding/json"
	"net/netip"
	"os"
	"strings"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/lib/resolve"
	"github.com/mxshield/mxshield/agent/internal/ops/diagnose"
	"github.com/mxshield/mxshield/bpf"
)

// Ask answers a question about a name or a pasted text. It searches no logs, because it does not know where they are.
func (a *Agent) Ask(ctx context.Context, text string) (control.Answer, error) {
	r, err := resolve.New(resolve.Options{})
	if err != nil {
		return control.Answer{}, err
	}
	defer r.Close()
	desk := diagnose.Service{Shield: a, Resolver: r, Us: a.us(), Now: a.now}
	if off, err := control.ReadMarker(a.dir); err == nil && off != nil {
		desk.Passes = control.PassWords(true, false)
	}
	return desk.Ask(ctx, text), nil
}

// Decide returns what happens to packets from p.
func (a *Agent) Decide(p netip.Prefix) block.Decision {
	d := a.table.Decide(p, a.now())
	if d.Drop && d.By != nil {
		if r, found := a.kernel.lookup(d.By.Prefix); !found || over(r.Until, a.now()) {
			d.Drop = false
		}
	}
	return d
}

// Inside returns the blocks inside p.
func (a *Agent) Inside(p netip.Prefix, limit int) ([]block.Entry, int) {
	return a.table.Inside(p, limit, a.now())
}

// us is who we are, as far as the state file and the host tell.
func (a *Agent) us() (us diagnose.Us) {
	host, _ := os.Hostname()
	us.Hosts = []string{strings.ToLower(host), strings.ToLower(a.node)}
	own, _ := bpf.Addresses()
	for _, addr := range own {
		if addr.IsGlobalUnicast() {
			us.Addrs = append(us.Addrs, addr)
		}
	}
	if a.state == nil {
		return us
	}
	var mxs map[string][]netip.Addr // what the agent keeps of the MXs of our domains
	if b, err := a.state.Extra("own_mx"); err == nil && json.Unmarshal(b, &mxs) == nil {
		for domain, list := range mxs {
			us.Domains, us.Addrs = append(us.Domains, domain), append(us.Addrs, list...)
		}
	}
	return us
}
