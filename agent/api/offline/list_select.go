package offline

import (
	"net/http"
	"net/netip"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
)

// Select finds and sorts the entries of a list. Only a running agent knows the mail and logins of clients.
func (a *Agent) Select(q block.Query, options control.ListOptions) (*block.Selection, error) {
	if options.Known {
		return nil, &control.Error{Status: http.StatusNotImplemented, Text: "known clients require a running agent"}
	}
	return a.wholeTable().Select(q, options.Selector(a.dropCounts), a.now()), nil
}

// dropCounts returns the number of packets that the kernel has dropped for each prefix.
func (a *Agent) dropCounts(prefixes []netip.Prefix) []uint64 {
	drops := make([]uint64, len(prefixes))
	for i, p := range prefixes {
		rule, _ := a.kernel.lookup(p)
		drops[i] = rule.Drops
	}
	return drops
}
