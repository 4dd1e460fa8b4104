package block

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
		return true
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

// expiresLater reports whether expiry a is after expiry b. An expiry of 0 means never.
func expiresLater(a, b uint32) bool {
	if a == 0 || b == 0 {
		return a == 0
	}
	return a > b
}
