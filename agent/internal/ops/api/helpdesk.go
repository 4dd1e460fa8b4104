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

// Ask diagnoses a helpdesk query, which is free text such as an address or a bounce message.
func (h *Explainer) Ask(ctx context.Context, text string) (control.Answer, error) {
	inputs := h.opts.Inputs.ActiveInputs()
	service := diagnose.Service{
		Blocklist:  h,
		Resolver:   h.opts.Resolver,
		Site:       h.localIdentity(),
		Now:        time.Now,
		PassReason: control.PassReason(h.opts.Attachment.OffMarker() != nil, h.opts.DryRun),
		DelayReason: func(addr netip.Addr) string {
			if h.opts.Floods.ExplainKnownSender(addr) != "" {
				return ""
			}
			return h.opts.Floods.ExplainDelay(addr)
		},
		Peers:     h.opts.Cluster,
		Logins:    h.opts.Logins,
		HashLogin: h.opts.HashLogin,
		SearchLogs: func(ctx context.Context, q logsearch.Query) logsearch.Result {
			return logsearch.Search(ctx, inputs, q)
		},
		LockNotice: func(address string, isLocal bool) (notice, state string) {
			return h.opts.Accounts.LockNotice(address, isLocal, h.opts.Table.TrustedNow(time.Now()))
		},
	}
	return service.Diagnose(ctx, text), nil
}

// RespondToPeer serves a peer's request for the blocked addresses of an account, or for the senders of a domain in the
// local logs.
func (h *Explainer) RespondToPeer(ctx context.Context, _ string, request []byte) []byte {
	logins := diagnose.Service{Blocklist: h, Logins: h.opts.Logins, HashLogin: h.opts.HashLogin}
	if response, ok := logins.AnswerLoginRequest(request); ok {
		return response
	}
	return logsearch.AnswerPeerSearch(ctx, h.opts.Inputs.ActiveInputs(), request)
}

// Decide returns the current blocklist decision for packets from p.
func (h *Explainer) Decide(p netip.Prefix) block.Decision { return h.opts.Table.Decide(p, time.Now()) }

// Inside returns up to limit blocks within the prefix p, and their total number. It implements diagnose.BlockChecker.
func (h *Explainer) Inside(p netip.Prefix, limit int) ([]block.Entry, int) {
	return h.opts.Table.Inside(p, limit, time.Now())
}

// localIdentity returns the domains, hostnames and addresses of this node and its peers.
func (h *Explainer) localIdentity() (site diagnose.Site) {
	site.Domains, site.Addrs = h.opts.MXs.DomainsAndAddrs()
	add := func(name string) {
		name = strings.ToLower(strings.TrimSuffix(name, "."))
		if name != "" && name != "localhost" && !slices.Contains(site.Hosts, name) {
			site.Hosts = append(site.Hosts, name)
		}
	}

	host, _ := os.Hostname() // on error, the node name is still added as a hostname
	add(host)
	add(h.opts.Node)

	hostAddrs, _ := bpf.Addresses() // on error, the MX addresses are still included
	for _, a := range hostAddrs {
		a = a.Unmap().WithZone("")
		if a.IsGlobalUnicast() {
			site.Addrs = append(site.Addrs, a)
		}
	}

	for _, peer := range h.opts.Cluster.Peers().Members {
		add(peer.Name)
		if a, err := netip.ParseAddrPort(peer.Addr); err == nil {
			site.Addrs = append(site.Addrs, a.Addr().Unmap())
		}
	}
	return site
}
