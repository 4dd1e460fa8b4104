package api

import (
	"fmt"
	"net/http"
	"net/netip"
	"slices"
	"time"

	"github.com/mxshield/mxshield/agent/block"
)

// Disallow serves `mxshieldctl allow remove` for a prefix. It removes the shared entry even if this node's config has
// the same one, which only a reload can remove.
func (ed *Editor) Disallow(who string, p netip.Prefix) (block.Result, error) {
	configured := slices.DeleteFunc(ed.opts.Table.Never(), func(never block.Never) bool {
		return !never.Config || !never.Prefix.Overlaps(p)
	})

	if ed.opts.Table.Allowed(p, time.Now()) {
		result, err := ed.applyAndSync(who, block.Entry{Prefix: p, Kind: block.Disallow})
		result.Open = configured
		return result, err
	}

	for _, never := range configured {
		if never.Prefix == p {
			return block.Result{}, apiError(http.StatusConflict,
				fmt.Sprintf("cannot remove %s: it is the %s", p, never.Rule),
				"remove the entry from the config and reload the agent")
		}
	}
	return block.Result{}, apiError(http.StatusNotFound,
		fmt.Sprintf("%s is not on the allowlist; nothing was removed", p),
		"run `mxshieldctl allow list`, and give the entry exactly as it is shown there")
}
