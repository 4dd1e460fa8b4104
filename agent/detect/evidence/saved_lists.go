package evidence

import (
	"encoding/json"

	"github.com/mxshield/mxshield/agent/config/dnsbl"
	"github.com/mxshield/mxshield/agent/store"
)

// SavedLists is the ListNamer for use without a running agent. Its keys are zones.
type SavedLists map[string]struct{}

// ReadSavedLists returns the DNSBLs that the state file mentions. It skips records that cannot be read.
func ReadSavedLists(state *store.Reader) SavedLists {
	// Both records have a JSON object whose keys are zones, and both are decoded into the same map.
	var saved struct {
		Lists SavedLists `json:"lists"`
	}
	configured, _ := state.ComponentState(store.QueryCountsKey)
	_ = json.Unmarshal(configured, &saved.Lists)
	usedByMTA, _ := state.ComponentState(store.MTARejectsKey)
	_ = json.Unmarshal(usedByMTA, &saved)
	return saved.Lists
}

// ListByNumber implements ListNamer. The state file has no delisting pages.
func (s SavedLists) ListByNumber(n uint16) (name, page string) {
	for zone := range s {
		if dnsbl.ListNumber(zone) == n {
			return zone, ""
		}
	}
	return "", ""
}
