package block

import (
	"errors"
	"fmt"
	"net/netip"
	"time"
)

// An Entry is one record of the table: what one node says about one prefix.
//
// Its key is (Origin, Prefix, Kind), or (Origin, Target, Kind) for an origin clear. Of two entries with the same key the
// one with the higher (Stamp, Epoch, Seq) holds. Manual and automatic blocks count as two kinds, so that evidence never
// replaces a person's word.
type Entry struct {
	Origin string       `json:"origin"`
	Prefix netip.Prefix `json:"prefix"`
	Kind   Kind         `json:"kind"`
	Cause  Cause        `json:"cause,omitzero"`
	Scope  Scope        `json:"scope,omitzero"`
	Since  time.Time    `json:"since"` // whole seconds, rounded down
	// Until is when a block or allow ends; zero is no end. For a clear, it is the end of its hold against automatic blocks.
	// For an origin clear, the target's stamps are void up to then, if that is later than its own stamp. It has whole
	// seconds, rounded up.
	Until time.Time `json:"until,omitzero"`
	Stamp Stamp     `json:"stamp"`
	// Epoch and Seq number the entries of one origin, from 1 on. A node begins a new epoch when it may have lost what it
	// numbered before. The epoch is the stamp of its beginning. An entry with Seq 0 has no number, and no other node is
	// told of it.
	Epoch uint64 `json:"epoch,omitzero"`
	Seq   uint64 `json:"seq"`
	Hits  uint32 `json:"hits,omitempty"` // events behind the block, at most 65,535 if it has a List; for a clear, see SelfService
	// List is the number of the DNS list on whose word alone an automatic block stands; 0 for all other entries. Such a block
	// counts only on hosts whose mail server refuses by that list; see SetRefusing. It stands beside other blocks of its prefix,
	// and neither changes the other. Its Epoch is a ListEpoch.
	List uint16 `json:"list,omitzero"`
	// Reason is what the person who made a manual entry wrote. It stays on this host.
	Reason string `json:"reason,omitempty"`
	// Grounds say why an automatic block was made. People read them by package score.
	Grounds Grounds `json:"-"`
	// Target is the origin that an origin clear is about.
	Target string `json:"target,omitempty"`
	// Local marks an automatic block that never leaves this host and ends with the agent at the latest; see ApplyLocal.
	Local bool `json:"local,omitempty"`
}

// Automatic reports whether an entry is a block that was made because of evidence, and not by a person.
func (e *Entry) Automatic() bool { return e.Kind == Block && e.Cause != Manual }

// Opens reports whether an entry can end blocks.
func (e *Entry) Opens() bool { return e.Kind == Clear || e.Kind == Allow || e.Kind == OriginClear }

// OwnWish reports whether a blocked sender ended his block himself. Such a clear has the cause of that block, and no hold.
func (e *Entry) OwnWish() bool { return e.Kind == Clear && e.Cause != NoCause }

// SelfService reports whether an OwnWish clear was merely requested by the sender. One that rests on evidence, an accepted message or a
// DNSBL's response, has Hits.
func (e *Entry) SelfService() bool { return e.OwnWish() && e.Hits == 0 }

// MaxAutomatic is how long an automatic block can last after its stamp, on every node.
const MaxAutomatic = 7 * 24 * time.Hour

// MaxHold is how long the hold of a clear can last after its stamp.
const MaxHold = 30 * 24 * time.Hour

// maxReason is the longest reason, in bytes.
const maxReason = 500

// unix32 returns t in seconds since 1970, rounded up. It returns 0 for the zero time, which means no end.
func unix32(t time.Time) uint32 {
	if t.IsZero() {
		return 0
	}
	s := t.Unix()
	if t.Nanosecond() > 0 {
		s++
	}
	return uint32(max(1, min(s, 1<<32-1)))
}

// floor32 does what unix32 does, but rounds down. It is for the beginning of an entry, which must not be later than it was.
func floor32(t time.Time) uint32 {
	if t.IsZero() {
		return 0
	}
	return uint32(max(1, min(t.Unix(), 1<<32-1)))
}

// time32 is the reverse of unix32.
func time32(s uint32) time.Time {
	if s == 0 {
		return time.Time{}
	}
	return time.Unix(int64(s), 0).UTC()
}

var errEntry = errors.New("malformed entry")

// end returns Until in seconds since 1970. It limits the end of an automatic block, and the hold of a clear. Both are counted
// from the stamp, so that they end in the same second on every node.
func (e *Entry) end() uint32 {
	until := unix32(e.Until)
	switch {
	case e.Kind == Clear:
		return min(until, e.Stamp.after(MaxHold))
	case e.Automatic():
		return min(until, e.Stamp.after(MaxAutomatic))
	}
	return until
}

// check returns an error for an entry that no node may make. It is long because it is a list of all these rules.
func (e *Entry) check() error {
	switch {
	case e.Kind < Block || e.Kind > OriginClear:
		return fmt.Errorf("%w: kind %d", errEntry, e.Kind)
	case (e.Kind == OriginClear) != (e.Target != "") || len(e.Target) > 255 || e.Kind == OriginClear && e.Prefix.IsValid():
		return fmt.Errorf("%w: an origin clear has a target and no prefix, and nothing else has a target", errEntry)
	case e.Cause > Manual:
		return fmt.Errorf("%w: cause %d", errEntry, e.Cause)
	case e.Kind == Block && (e.Cause == NoCause || e.Scope != ScopeMX && e.Scope != ScopeAll):
		return fmt.Errorf("%w: a block needs a cause and a scope", errEntry)
	case e.Kind == Block && e.Automatic() && e.Until.IsZero():
		return fmt.Errorf("%w: an automatic block needs an end", errEntry)
	case e.Kind == Clear && e.Until.IsZero():
		return fmt.Errorf("%w: a clear needs an end of its hold", errEntry)
	case e.Local && (!e.Automatic() || e.Seq != 0):
		return fmt.Errorf("%w: only an automatic block without a number can be local", errEntry)
	case e.List != 0 && (!e.Automatic() || e.Local):
		return fmt.Errorf("%w: only an automatic block that is not local can stand on a DNS list alone", errEntry)
	case (e.List != 0) != isListEpoch(e.Epoch):
		return fmt.Errorf("%w: blocks that stand on a DNS list alone have epochs of their own, and nothing else is there", errEntry)
	case e.Grounds != "" && (!e.Automatic() || e.List != 0 || e.Reason != "" || len(e.Grounds) > MaxGrounds):
		return fmt.Errorf("%w: only an automatic block has grounds, of %d bytes at most, and none that stands on a DNS list alone", errEntry, MaxGrounds)
	case len(e.Reason) > maxReason:
		return fmt.Errorf("%w: the reason has %d bytes, at most %d fit", errEntry, len(e.Reason), maxReason)
	case e.Origin == "" || len(e.Origin) > 255:
		return fmt.Errorf("%w: origin", errEntry)
	case e.Kind == OriginClear:
		return nil
	}
	return checkWidth(e.Prefix, e.Automatic())
}
