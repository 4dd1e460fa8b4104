package control

// AccountNode is what one node says about its incidents, or about the outcome of a lock or a clear.
type AccountNode struct {
	Node string `json:"node"` // name of the node
	// State is no_answer or too_old for a peer that has not taken part. Otherwise it is ok or truncated in a list.
	// After a lock, it is locked, no_hook, unconfirmed, failed, used, pending, held or refused. After a clear, it is
	// cleared, stays_locked, unlock_failed, open, pending or refused.
	State     string        `json:"state"`
	Incidents []AccountCase `json:"incidents,omitempty"` // findings that need attention, without queue IDs
}

// These are the values of AccountNode.State, besides those of AccountLock.State.
const (
	NodeOK          = "ok"           // the node has listed its incidents
	NodeTruncated   = "truncated"    // it has more incidents than it has listed
	NodeNoAnswer    = "no_answer"    // it catches up when it is back
	NodeTooOld      = "too_old"      // it catches up when it is upgraded
	NodePending     = "pending"      // its hook has not ended yet
	NodeNoHook      = "no_hook"      // it has no account_hook
	NodeHeld        = "held"         // it has too many incidents from its peers
	NodeRefused     = "refused"      // it has suspended the origin, or rejects the name or the time
	NodeCleared     = "cleared"      // it has no incident and no lock
	NodeOpen        = "open"         // it may still have the incident of a program or a machine
	NodeStaysLocked = "stays_locked" // it has closed the incident, but has no unlock_hook
)

// IsDone reports whether a lock or a clear has left nothing to do on the node.
func (n AccountNode) IsDone() bool {
	return n.State == LockConfirmed || n.State == NodeNoHook || n.State == NodeCleared
}
