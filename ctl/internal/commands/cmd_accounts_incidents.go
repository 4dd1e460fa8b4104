package commands

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"github.com/mxshield/mxshield/agent/control"
)

// This file combines the incidents of all nodes, so that `mxshieldctl accounts` shows one theft in one row.

// An incidentGroup is the incidents of one kind about one account. It embeds that of the node that has detected it.
type incidentGroup struct {
	control.AccountCase
	// nodes has the nodes with such an incident, by the state of their lock. It is empty on a standalone node.
	nodes map[string][]string
}

// groupIncidents returns the incidents that need attention, newest first. It omits those about a brute-force attack
// that this node describes in more detail.
func groupIncidents(response *control.Accounts) (groups []incidentGroup) {
	// This node also has incidents about names that have only failed, which are not in Nodes.
	self := control.AccountNode{}
	var attacked []string
	for _, account := range response.Accounts {
		self.Incidents = append(self.Incidents, account.Cases...)
		if account.Guessed != nil {
			attacked = append(attacked, account.Login)
		}
	}

	type key struct{ login, kind, of string }
	indexes := map[key]int{}
	for _, node := range append(slices.Clone(response.Nodes), self) {
		for _, incident := range node.Incidents {
			isShownAsAttack := incident.Kind == control.CaseGuessed && slices.Contains(attacked, incident.Login)
			if !incident.NeedsAttention() || isShownAsAttack {
				continue
			}

			k := key{incident.Login, incident.Kind, incident.Of}
			if _, exists := indexes[k]; !exists {
				indexes[k] = len(groups)
				groups = append(groups, incidentGroup{incident, map[string][]string{}})
			}
			group := &groups[indexes[k]]
			if group.OpenedOn != "" && incident.OpenedOn == "" {
				group.AccountCase = incident
			}
			if len(response.Nodes) > 1 && node.Node != "" {
				group.nodes[incident.LockState()] = append(group.nodes[incident.LockState()], node.Node)
			}
		}
	}

	slices.SortStableFunc(groups, func(a, b incidentGroup) int { return b.Since.Compare(a.Since) })
	return groups
}

// lockStateLabels precede the names of the nodes whose incidents have that state.
var lockStateLabels = map[string]string{
	"":                       "open",
	control.LockUnconfirmed:  "no lock reported",
	control.LockFailed:       "account_hook failed",
	control.LockUsed:         "used again after the lock",
	control.LockUnlockFailed: "unlock_hook failed",
}

// describe returns a text such as "possibly compromised (locked on mx1, mx2; account_hook failed on mx3): ...".
func (g *incidentGroup) describe() string {
	if len(g.nodes) == 0 {
		return formatAccountCase(&g.AccountCase)
	}

	var places []string
	for _, state := range slices.Sorted(maps.Keys(g.nodes)) {
		nodes := strings.Join(slices.Sorted(slices.Values(g.nodes[state])), ", ")
		if state == control.LockConfirmed {
			nodes = control.SummarizeNames(slices.Sorted(slices.Values(g.nodes[state])))
		}
		places = append(places, cmp.Or(lockStateLabels[state], state)+" on "+nodes)
	}

	where := control.Parenthesize(strings.Join(places, "; "))
	if g.Kind != control.CaseHacked {
		return g.Text + where
	}
	return "possibly compromised" + where + ": " + g.Text
}
