package block

// A lift is an unblock record that a client has earned, as opposed to one that an operator made; see Entry.IsLift.
// It stands for one kind of proof, and cancels only the older blocks that need this proof. For example, a client is
// blocked both for guessing passwords and for a DNSBL listing. When it is delisted, the lift cancels the second block.
// The first one stays until the client has logged in.
//
// The result depends on the two entries alone, so all nodes reach the same result in any order of arrival.

// A proof is what ends a block without an operator.
type proof uint8

const (
	noProof        proof = iota // only an operator ends the block
	proofMail                   // the client sends legitimate mail
	proofLogin                  // the client can log in
	proofNotListed              // the client's DNSBL listing no longer applies
)

// neededProof returns the proof that ends the block rec.
func (rec *record) neededProof() proof {
	switch {
	case rec.cause == Manual || rec.cause == Feed:
		return noProof
	case rec.has(flagDNSBLOnly | flagLocal):
		return proofNotListed
	case rec.scope == ScopeAll && rec.cause != Flood:
		// The scope decides, because a brute-force block that has been extended may have another cause.
		return proofLogin
	}
	return proofMail
}

// givenProof returns the proof that the lift rec stands for. A lift carries the cause of the block that it was earned
// for. It also carries a scope, unless that block was based on a DNSBL listing alone.
func (rec *record) givenProof() proof {
	switch {
	case rec.cause == Feed:
		return noProof
	case rec.cause == DNSBL && rec.scope == ScopeNone:
		return proofNotListed
	case rec.cause == AuthBrute:
		return proofLogin
	}
	return proofMail
}

// lifts reports whether the lift rec gives the proof that the block needs.
func (rec *record) lifts(block *record) bool {
	given := rec.givenProof()
	needed := block.neededProof()

	if given == proofNotListed && needed == proofMail {
		// A stored or relayed lift may lack its scope. If it is for a scored block with the cause DNSBL, it then looks
		// like one for a delisting, and must still cancel that block.
		return block.cause == DNSBL
	}
	return given != noProof && given == needed
}

// liftedPorts returns the ports that the new lift e is for: the login ports if it ends a block of all ports, and
// otherwise the MX ports.
func (d *decider) liftedPorts(e *Entry, nowUnix uint32) Scope {
	lift := newRecord(e)
	for _, b := range d.overlappingBlocks(lift.key(), nowUnix) {
		if b.feed != nil {
			continue
		}
		if rec := d.records.at(b.recordID); rec.scope == ScopeAll && lift.lifts(rec) {
			return ScopeSubmission
		}
	}
	return ScopeMX
}

// isLift reports whether an entry with this kind and cause is a lift. An operator's unblock names no automatic cause.
func isLift(kind Kind, cause Cause) bool { return kind == Clear && cause != NoCause && cause != Manual }

func (rec *record) isLift() bool { return isLift(rec.kind, rec.cause) }

// isManualUnblock reports whether rec is an operator's unblock record.
func (rec *record) isManualUnblock() bool { return rec.kind == Clear && !rec.isLift() }

// isObsoleteLift reports whether rec is a lift so old that every block that it can cancel has expired.
func (rec *record) isObsoleteLift(nowUnix uint32) bool {
	return rec.isLift() && rec.until+unblockRetention <= nowUnix
}

// A liftRole keeps a lift from replacing an unblock record that cancels other blocks. It is zero for other entries.
type liftRole struct {
	cause Cause
	scope Scope
}
