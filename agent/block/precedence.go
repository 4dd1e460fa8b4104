package block

// This file compares two records, the stored form of entries, that cover the same address. An unblock (kind Clear)
// cancels older blocks, and also automatic blocks that were created during its grace period. For example, an unblock at
// 12:00 with a grace period of one hour cancels a block from 11:00 and an automatic one from 12:30, but not an
// operator's block from 12:30. A lift is an unblock that the client has earned; see lift.go.

// cancels reports whether rec cancels other for the addresses that both cover. An unblock can cancel a block, and a
// Disallow record can cancel an allow.
func (rec *record) cancels(other *record) bool {
	isNewer := rec.stamp >= other.stamp

	switch {
	case rec.isLift() && other.kind == Block:
		return isNewer && rec.lifts(other)
	case rec.kind == Clear && other.kind == Block:
		inGracePeriod := other.isAutomatic() && other.stamp < stampAtUnix32(rec.until)
		return isNewer || inGracePeriod
	case rec.kind == Disallow && other.kind == Allow:
		return isNewer && rec.key() == other.key()
	}
	return false
}

// overrides reports whether the manual entry rec takes precedence over the other manual entry, which must be at least
// as wide. Ties between equal timestamps are broken deterministically, because nodes with the same entries must reach
// the same decision.
func (rec *record) overrides(other *record) bool {
	switch {
	case rec.bits != other.bits:
		return true // rec is more specific
	case rec.stamp != other.stamp:
		return rec.stamp > other.stamp
	case rec.kind != other.kind:
		return rec.kind == Allow
	}
	return !expiresLater(other.until, rec.until)
}

// outranks reports whether the automatic block rec takes precedence over the other one. The block that closes more
// ports wins, then the one that expires later. When the winner expires, the decision is recomputed.
func (rec *record) outranks(other *record) bool {
	if rec.scope != other.scope {
		return rec.scope > other.scope
	}
	return expiresLater(rec.until, other.until)
}

// expiresLater reports whether expiry a is after expiry b. It returns true if neither ever expires.
func expiresLater(a, b uint32) bool {
	if a == noExpiry || b == noExpiry {
		return a == noExpiry
	}
	return a > b
}
