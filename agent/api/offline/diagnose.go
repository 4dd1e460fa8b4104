package offline

import (
	"context"
	"net/netip"
	"os"
	"slices"
	"strings"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/detect/allowlist"
	"github.com/mxshield/mxshield/agent/lib/resolve"
	"github.com/mxshield/mxshield/agent/ops/diagnose"
	"github.com/mxshield/mxshield/bpf"
)

// Ask checks whether mail from the sender that text identifies is blocked. text is a host name, domain, email address
// or pasted message. Ask does not search the mail logs, because their location is unknown without the config.
func (a *Agent) Ask(ctx context.Context, text string) (control.Answer, error) {
	resolver, err := resolve.New(resolve.Options{})
	if err != nil {
		return control.Answer{}, err
	}
	defer resolver.Close()

	service := diagnose.Service{
		Blocklist:  a,
		Resolver:   resolver,
		Site:       a.localIdentity(),
		Now:        a.now,
		PassReason: a.passReason(),
	}
	return service.Diagnose(ctx, text), nil
}

// Inside returns the blocks inside the network p that the kernel enforces, at most limit of them, and their total
// number.
func (a *Agent) Inside(p netip.Prefix, limit int) ([]block.Entry, int) {
	const all = 0
	blocks, _ := a.tableFor(p).Inside(p, all, a.now())
	blocks = slices.DeleteFunc(blocks, func(e block.Entry) bool {
		_, drops := a.kernel.match(e.Prefix)
		return !drops
	})
	return blocks[:min(limit, len(blocks))], len(blocks)
}

// localIdentity returns this host's names, addresses and domains, as far as the state file and the operating system
// provide them.
func (a *Agent) localIdentity() (identity diagnose.Site) {
	host, _ := os.Hostname()
	identity.Hosts = []string{strings.ToLower(host), strings.ToLower(a.node)}

	interfaceAddrs, _ := bpf.Addresses()
	for _, addr := range interfaceAddrs {
		if addr.IsGlobalUnicast() {
			identity.Addrs = append(identity.Addrs, addr)
		}
	}

	if a.state != nil {
		nodes := allowlist.Nodes(identity.Hosts, identity.Addrs)
		domains, mxAddrs := allowlist.SavedDomainsAndAddrs(a.state, nodes...)
		identity.Domains = domains
		identity.Addrs = append(identity.Addrs, mxAddrs...)
	}
	return identity
}
