package api

import (
	"context"
	"net/netip"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/logs/logsearch"
	"github.com/mxshield/mxshield/agent/internal/ops/diagnose"
	"github.com/mxshield/mxshield/bpf"
)

// Ask answers a helpdesk's question about whatever it has.
func (h *Explainer) Ask(ctx context.Context, text string) (control.Answer, error) {
	inputs := h.o.Inputs.Following()
	a := diagnose.Service{
		Shield: h, Resolver: h.o.Resolver, Us: h.us(), Now: time.Now, Passes: control.PassWords(h.o.Attachment.Off() != nil, h.o.Config.DryRun),
		Waits: func(a netip.Addr) string {
			if h.o.Floods.WhyKnown(a) != "" {
				return ""
			}
			return h.o.Floods.Why(a)
		},
		Peers:  h.o.Cluster,
		Search: func(ctx context.Context, q logsearch.Query) logsearch.Found { return logsearch.Search(ctx, inputs, q) },
	}
	return a.Ask(ctx, text), nil
}

// RespondToPeer answers the query of a peer for the senders of a domain.
func (h *Explainer) RespondToPeer(ctx context.Context, _ string, request []byte) []byte {
	return logsearch.Respond(ctx, h.o.Inputs.Following(), request)
}

// Decide returns what happens to packets from p.
func (h *Explainer) Decide(p netip.Prefix) block.Decision { return h.o.Table.Decide(p, time.Now()) }

// Inside returns the blocks inside p.
func (h *Explainer) Inside(p netip.Prefix, limit int) ([]block.Entry, int) {
	return h.o.Table.Inside(p, limit, time.Now())
}

// us collects the names and addresses by which others know this host and the other members.
func (h *Explainer) us() (us diagnose.Us) {
	us.Domains, us.Addrs = h.o.MXs.Ours()
	add := func(name string) {
		if name = strings.ToLower(strings.TrimSuffix(name, ".")); name != "" && name != "localhost" && !slices.Contains(us.Hosts, name) {
			us.Hosts = append(us.Hosts, name)
		}
	}
	host, _ := os.Hostname() // the node's name is known all the same
	add(host)
	add(h.o.Node)
	own, _ := bpf.Addresses() // those of our MXs are known all the same
	for _, a := range own {
		if a = a.Unmap().WithZone(""); a.IsGlobalUnicast() {
			us.Addrs = append(us.Addrs, a)
		}
	}
	for _, p := range h.o.Cluster.Peers().Members {
		add(p.Name)
		if a, err := netip.ParseAddrPort(p.Addr); err == nil {
			us.Addrs = append(us.Addrs, a.Addr().Unmap())
		}
	}
	return us
}
