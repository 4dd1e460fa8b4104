package diagnose

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/detect/accounts"
)

// This file describes the incidents and locks of an account on all nodes. Each node has its own incident, with the
// result of its own account_hook, so the peers are asked each time (login_peers.go).

// maxIncidents limits the incidents that one node reports about a login name.
const maxIncidents = 20

// An incident is the part of a control.AccountCase that a node tells its peers. It has no names and no free text.
type incident struct {
	Kind      string    `json:"kind"`
	Lock      string    `json:"lock,omitempty"` // see control.AccountCase.LockState
	LockTime  time.Time `json:"lock_time,omitzero"`
	IsLogin   bool      `json:"is_login,omitempty"`   // false for a machine or a program, which cannot be locked
	HasDomain bool      `json:"has_domain,omitempty"` // the name of the account includes a domain
}

func (in incident) isCompromise() bool { return in.Kind == control.CaseHacked }
func (in incident) isLocked() bool     { return in.Lock == control.LockConfirmed }

// needsLock reports whether the account should be locked. After a failed unlock, the incident is already closed.
func (in incident) needsLock() bool {
	return in.isCompromise() && in.IsLogin && in.Lock != control.LockUnlockFailed
}

// describe returns a phrase that follows the name of the account. place is empty, or a phrase such as " on mx1".
func (in incident) describe(place string) string {
	withLock := control.AccountCase{Locks: []control.AccountLock{{State: in.Lock, Time: in.LockTime}}}
	switch {
	case in.isLocked():
		return "may be compromised and was " + withLock.DescribeLock() + place
	case in.isCompromise():
		return "was reported as compromised" + place + control.Parenthesize(withLock.DescribeLock())
	}
	return "has an open incident" + place + control.Parenthesize(incidentLabels[in.Kind])
}

var incidentLabels = map[string]string{
	control.CaseGuessed:    "many failed logins",
	control.CaseNewNetwork: "a login from a new network during a brute-force attack",
	control.CaseComplaint:  "a complaint about its mail",
}

// localIncidents returns this node's incidents about the accounts with a wanted key.
func (s *Service) localIncidents(isWanted func(key string) bool) []incident {
	var list []incident
	for _, c := range s.Logins.CasesNeedingAttention(isWanted) {
		in := incident{
			Kind:      c.Kind,
			Lock:      c.LockState(),
			IsLogin:   c.Of == "",
			HasDomain: strings.Contains(c.Login, "@"),
		}
		if in.isLocked() {
			in.LockTime = c.Locks[0].Time
		}
		list = append(list, in)
	}

	slices.SortStableFunc(list, compareIncidents)
	return list[:min(len(list), maxIncidents)]
}

// compareIncidents sorts locks first, and then the other incidents about a compromise.
func compareIncidents(a, b incident) int {
	rank := func(in incident) int {
		switch {
		case in.isLocked():
			return 0
		case in.isCompromise():
			return 1
		}
		return 2
	}
	return cmp.Compare(rank(a), rank(b))
}

// AccountState holds the incidents about one login name on all nodes.
type AccountState struct {
	login       string
	isClustered bool
	incidents   []nodeIncident // sorted by compareIncidents
	notLockedOn []string       // nodes that have answered and have no lock; empty unless the account needs one
	silent      []string       // peers that have not answered
}

// A nodeIncident is an incident that one or more nodes have. Its LockTime is that of the earliest lock.
type nodeIncident struct {
	incident
	nodes []string
}

// add adds the incident of a node, unless it joins one that differs only in the time of its lock.
func (a *AccountState) add(in incident, node string) {
	for i := range a.incidents {
		known := &a.incidents[i]
		other := in
		other.LockTime = known.LockTime
		if other != known.incident {
			continue
		}

		if !slices.Contains(known.nodes, node) {
			known.nodes = append(known.nodes, node)
		}
		if in.LockTime.Before(known.LockTime) {
			known.LockTime = in.LockTime
		}
		return
	}
	a.incidents = append(a.incidents, nodeIncident{in, []string{node}})
}

// LookUpAccount asks all nodes for their incidents about a login name. It takes at most a few seconds.
func (s *Service) LookUpAccount(ctx context.Context, login string) *AccountState {
	_, domain, _ := strings.Cut(strings.ToLower(login), "@")
	keys := accounts.LoginKeys(login, s.Site.hasName(domain))
	return s.accountState(login, keys, s.askPeersAboutLogin(ctx, keys))
}

// accountState combines this node's incidents with the responses of the peers.
func (s *Service) accountState(login string, keys []string, peers []peerLogins) *AccountState {
	state := &AccountState{login: control.Printable(login), isClustered: len(peers) > 0}
	self := peerLogins{node: s.Node}
	self.Incidents = s.localIncidents(isAmong(keys))

	responses := append([]peerLogins{self}, peers...)
	slices.SortFunc(responses, func(a, b peerLogins) int { return cmp.Compare(a.node, b.node) })
	for _, response := range responses {
		switch {
		case response.err != nil:
			state.silent = append(state.silent, response.node)
		case !slices.ContainsFunc(response.Incidents, incident.isLocked):
			state.notLockedOn = append(state.notLockedOn, response.node)
		}
		for _, in := range response.Incidents {
			state.add(in, response.node)
		}
	}

	slices.SortStableFunc(state.incidents, func(a, b nodeIncident) int {
		return compareIncidents(a.incident, b.incident)
	})
	if !slices.ContainsFunc(state.incidents, nodeIncident.needsLock) {
		state.notLockedOn = nil
	}
	return state
}

// Describe returns sentences about the incidents, followed by those of describeMissingLocks. The result is empty if all
// nodes have answered and none has an incident.
func (a *AccountState) Describe() string {
	const maxDescribed = 3
	var sentences, otherNodes []string
	for i, in := range a.incidents {
		if i < maxDescribed {
			sentences = append(sentences, a.describeIncident(in))
		} else {
			otherNodes = append(otherNodes, in.nodes...)
		}
	}
	if len(otherNodes) > 0 {
		otherNodes = slices.Compact(slices.Sorted(slices.Values(otherNodes)))
		sentences = append(sentences, "It has more incidents"+a.place(otherNodes...)+".")
	}

	hasDomain := func(in nodeIncident) bool { return in.HasDomain }
	if !strings.Contains(a.login, "@") && slices.ContainsFunc(a.incidents, hasDomain) {
		sentences = append(sentences, "That name matches in every domain, so look up the full address to confirm.")
	}
	return joinSentences(append(slices.Compact(sentences), a.describeMissingLocks())...)
}

func (a *AccountState) describeIncident(in nodeIncident) string {
	return fmt.Sprintf("Account %s %s.", a.login, in.describe(a.place(in.nodes...)))
}

// headline returns a sentence about the first incident, and at most one about what qualifies it. hasBlock is set if
// an IP address of the account is blocked too.
func (a *AccountState) headline(hasBlock bool) string {
	var clauses []string
	if len(a.notLockedOn) > 0 {
		clauses = append(clauses, "is not locked"+a.place(a.notLockedOn...)+", as far as mxshield knows")
	}
	if len(a.silent) > 0 {
		clauses = append(clauses, "could not be checked"+a.place(a.silent...))
	}
	if hasBlock {
		clauses = append(clauses, "has a BLOCKED IP address")
	}

	text := a.describeIncident(a.incidents[0])
	if len(clauses) == 0 {
		return text
	}
	return text + " It " + strings.Join(clauses, ", and ") + "."
}

// lockedOn returns the nodes that have locked the account, sorted.
func (a *AccountState) lockedOn() (nodes []string) {
	for _, in := range a.incidents {
		if in.isLocked() {
			nodes = append(nodes, in.nodes...)
		}
	}
	slices.Sort(nodes)
	return slices.Compact(nodes)
}

// DescribeLocks says on which nodes a compromised account is locked, followed by describeMissingLocks.
func (a *AccountState) DescribeLocks() string {
	lockedOn := a.lockedOn()
	if len(lockedOn) == 0 {
		return a.describeMissingLocks()
	}
	return joinSentences("It is locked"+a.place(lockedOn...)+".", a.describeMissingLocks())
}

// describeMissingLocks says on which nodes a compromised account is not locked, and which nodes could not be checked.
func (a *AccountState) describeMissingLocks() string {
	var notLocked, silent string
	if len(a.notLockedOn) > 0 {
		notLocked = "It is not locked" + a.place(a.notLockedOn...) + ", as far as mxshield knows."
	}
	if len(a.silent) > 0 {
		silent = "Incidents and locks" + a.place(a.silent...) + " could not be checked (no valid response)."
	}
	return joinSentences(notLocked, silent)
}

// place returns a phrase such as " on mx1, mx2", or "" if there is only one node.
func (a *AccountState) place(nodes ...string) string {
	if !a.isClustered {
		return ""
	}
	return " on " + control.SummarizeNames(nodes)
}
