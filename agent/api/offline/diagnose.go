package offline

import (
	"context"
	"encoding/json"
	"net/netip"
	"os"
	"strings"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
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

// Decide returns whether packets from p are dropped, and why. A saved block that the kernel does not currently enforce
// is reported as not dropping.
func (a *Agent) Decide(p netip.Prefix) block.Decision {
	d := a.tableFor(p).Decide(p, a.now())
	if d.Drop && d.By != nil {
		_, isEnforced := a.kernel.lookupUnexpired(d.By.Prefix, a.now())
		d.Drop = isEnforced
	}
	return d
}

// Inside returns the blocks that lie inside the network p, at most limit of them, and their total number.
func (a *Agent) Inside(p netip.Prefix, limit int) ([]block.Entry, int) {
	return a.tableFor(p).Inside(p, limit, a.now())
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

	if a.state == nil {
		return identity
	}
	var mxAddrs map[string][]netip.Addr // MX addresses of the local domains, as saved by the agent
	saved, err := a.state.ComponentState("own_mx")
	if err != nil || json.Unmarshal(saved, &mxAddrs) != nil {
		return identity
	}
	for domain, addrs := range mxAddrs {
		identity.Domains = append(identity.Domains, domain)
		identity.Addrs = append(identity.Addrs, addrs...)
	}
	return identity
}
