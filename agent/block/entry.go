package block

import (
	"errors"
	"fmt"
	"net/netip"
	"time"
)

// An Entry is one record in the table: a block, allow or unblock of one prefix, created by one node. Entries are not
// edited. To extend a block, a node creates a newer entry with the same key. To end a block early, it creates an
// unblock record (kind Clear), which also prevents automatic blocks of the prefix during a grace period.
//
// Its key is (Origin, Prefix, Kind), or (Origin, Target, Kind) for an OriginClear entry. Of two entries with the same
// key, the one with the higher (Stamp, Epoch, Seq) wins. Manual and automatic blocks count as different kinds, so that
// an automatic block never replaces an operator's decision. So do an operator's unblock and the lifts of each cause and
// scope.
type Entry struct {
	Origin string       `json:"origin"`         // name of the node that created the entry
	Prefix netip.Prefix `json:"prefix"`         // IP address or network that the entry applies to
	Kind   Kind         `json:"kind"`           // block, allow, clear (an unblock), disallow or origin_clear
	Cause  Cause        `json:"cause,omitzero"` // cause of a block, such as dictionary, auth_brute or manual
	Scope  Scope        `json:"scope,omitzero"` // ports that a block closes: mx, submission or all
	Since  time.Time    `json:"since"`          // start time, rounded down to whole seconds

	// Until is the expiry of a block or allowlist entry, rounded up to whole seconds; zero means never. For an unblock
	// record, it is the end of the grace period. For an OriginClear entry, it is the time up to which the target node's
	// entries are voided, if that is later than the Stamp field.
	Until time.Time `json:"until,omitzero"`
	Stamp Stamp     `json:"stamp"` // hybrid logical clock timestamp of the entry's creation

	// Epoch identifies one run of sequence numbers by the timestamp of its start. A node starts a new epoch whenever it
	// may have lost entries that it numbered earlier.
	Epoch uint64 `json:"epoch,omitzero"`
	// Seq is the entry's sequence number in the replication log of the node that created it. It starts at 1 in each
	// epoch, and is 0 for an entry that is not replicated.
	Seq uint64 `json:"seq"`

	// Hits is the number of log events that led to the block. It is capped at 65,535 for a block based only on a DNSBL.
	// In an unblock that the sender triggered, it is nonzero if evidence supports the unblock; see SelfService.
	// In a manual block, it is 1 if the block was imported.
	Hits uint32 `json:"hits,omitempty"`

	// List is the ID of the DNSBL whose listing is the only reason for an automatic block; it is 0 for all other
	// entries. Such a DNSBL-only block applies only on hosts whose MTA rejects clients on that list; see
	// SetRejectingLists. It is independent of other blocks of its prefix, and is replicated in a separate log; see
	// ListEpoch.
	List uint16 `json:"list,omitzero"`

	// Reason is the operator's comment on a manual entry, of which peers receive up to 150 bytes. The reason of any
	// other entry is not replicated. In a peer's DNSBL-only block, it says why this node does not enforce the block.
	Reason string `json:"reason,omitempty"`
	// By is the user who created a manual block, allowlist entry or unblock, or removed an allowlist entry. Peers
	// receive up to 40 bytes. It is empty in other entries, and if this node does not know the author.
	By string `json:"by,omitempty"`
	// Grounds is a compact summary of the evidence that led to an automatic block. Package score decodes it for
	// display.
	Grounds Grounds `json:"-"`
	// Target is the node whose earlier entries an OriginClear entry voids. It is empty in all other entries.
	Target string `json:"target,omitempty"`
	// Local marks an automatic block that is neither replicated nor persisted; see ApplyLocal.
	Local bool `json:"local,omitempty"`
}

// These values of Entry.List and Entry.Seq mean that the entry has no such number.
const (
	noDNSBL = 0
	noSeq   = 0
)

// CanUnblock reports whether e is of a kind that can cancel or override blocks.
func (e *Entry) CanUnblock() bool { return e.Kind == Clear || e.Kind == Allow || e.Kind == OriginClear }

// Cancels reports whether e cancels the other entry for the addresses that both cover.
func (e *Entry) Cancels(other *Entry) bool {
	rec := newRecord(e)
	otherRec := newRecord(other)
	return rec.cancels(&otherRec)
}

// MaxAutomatic is the maximum duration of an automatic block, measured from its timestamp. Every node enforces it.
const MaxAutomatic = 7 * 24 * time.Hour

// MaxHold is the maximum grace period of an unblock record, measured from its timestamp.
const MaxHold = 30 * 24 * time.Hour

const (
	maxReasonLen   = 500 // maximum length of Entry.Reason in bytes
	maxAuthorLen   = 500 // maximum length of Entry.By in bytes
	maxNodeNameLen = 255 // maximum length of Entry.Origin and Entry.Target in bytes
)

var errMalformedEntry = errors.New("malformed entry")

// malformedf returns an error that wraps errMalformedEntry.
func malformedf(format string, args ...any) error {
	return fmt.Errorf("%w: %s", errMalformedEntry, fmt.Sprintf(format, args...))
}

// cappedExpiry returns the entry's expiry in Unix seconds, limited to the maximum duration of an automatic block or of
// an unblock's grace period. Both limits are measured from the entry's timestamp, so that it expires in the same second
// on every node.
func (e *Entry) cappedExpiry() uint32 {
	until := ceilUnix32(e.Until)
	switch {
	case e.Kind == Clear:
		return min(until, e.Stamp.addUnix32(MaxHold))
	case e.Automatic():
		return min(until, e.Stamp.addUnix32(MaxAutomatic))
	}
	return until
}

// validate returns an error if e is an entry that no node is permitted to create.
func (e *Entry) validate() error {
	isOriginClear := e.Kind == OriginClear
	hasTarget := e.Target != ""
	hasValidTarget := hasTarget == isOriginClear && len(e.Target) <= maxNodeNameLen
	isCompleteBlock := e.Cause != NoCause && (e.Scope == ScopeMX || e.Scope == ScopeAll)
	mayBeLocal := e.Automatic() && e.Seq == noSeq
	mayHaveList := e.Automatic() && !e.Local
	mayHaveGrounds := e.Automatic() && !e.IsForListing() && e.Reason == ""

	switch {
	case e.Kind < Block || e.Kind > OriginClear:
		return malformedf("unknown kind %d", e.Kind)
	case !hasValidTarget, isOriginClear && e.Prefix.IsValid():
		return malformedf("an origin_clear entry must have a target and no prefix, " +
			"and other kinds must not have a target")
	case e.Cause > Manual:
		return malformedf("unknown cause %d", e.Cause)
	case e.Kind == Block && !isCompleteBlock:
		return malformedf("a block must have a cause and a scope")
	case e.Automatic() && e.Until.IsZero():
		return malformedf("an automatic block must have an expiry")
	case e.Kind == Clear && e.Until.IsZero():
		return malformedf("an unblock must have a grace period")
	case e.Local && !mayBeLocal:
		return malformedf("only an automatic block without a sequence number can be local")
	case e.IsForListing() && !mayHaveList:
		return malformedf("only a replicated automatic block can be based on a DNSBL alone")
	case e.IsForListing() != isListEpoch(e.Epoch):
		return malformedf("DNSBL-only blocks, and no other entries, must use a DNSBL epoch")
	case e.Grounds != "" && !mayHaveGrounds, len(e.Grounds) > MaxGrounds:
		return malformedf("evidence is limited to %d bytes, "+
			"and to automatic blocks that are not based on a DNSBL alone", MaxGrounds)
	case len(e.Reason) > maxReasonLen:
		return malformedf("the reason is too long (%d bytes, the limit is %d)", len(e.Reason), maxReasonLen)
	case len(e.By) > maxAuthorLen:
		return malformedf("the author's name is too long (%d bytes, the limit is %d)", len(e.By), maxAuthorLen)
	case e.Origin == "" || len(e.Origin) > maxNodeNameLen:
		return malformedf("invalid node name")
	case isOriginClear:
		return nil
	}
	return checkWidth(e.Prefix, e.Automatic())
}
