package block

// A lift is an unblock record that a client has earned; see Entry.IsDelisting. It stands for one kind of proof, and
// cancels only the older blocks that need this proof. That depends on the two entries alone, so all nodes reach the
// same result in any order of arrival.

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
	case rec.flags&(flagDNSBLOnly|flagLocal) != 0:
		return proofNotListed
	case rec.scope == ScopeAll && rec.cause != Flood:
		// Releases up to 0.5.0 change the cause of a brute-force block when they extend it, but keep its scope.
		return proofLogin
	}
	return proofMail
}

// givenProof returns the proof that the lift rec stands for.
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

// lifts reports whether the lift rec gives the proof that the block b needs.
func (rec *record) lifts(b *record) bool {
	given := rec.givenProof()
	needed := b.neededProof()

	if given == proofNotListed && needed == proofMail {
		// Releases up to 0.5.0 set no scope, so they write the same lift for a block from scoring with this cause.
		return b.cause == DNSBL
	}
	return given != noProof && given == needed
}

func isLift(kind Kind, cause Cause) bool { return kind == Clear && cause != NoCause && cause != Manual }

func (rec *record) isLift() bool { return isLift(rec.kind, rec.cause) }

// isManualUnblock reports whether rec is an operator's unblock record.
func (rec *record) isManualUnblock() bool { return rec.kind == Clear && !rec.isLift() }

// isObsoleteLift reports whether rec is a lift so old that every block that it can cancel has expired.
func (rec *record) isObsoleteLift(at uint32) bool {
	return rec.isLift() && rec.until+unblockRetention <= at
}

// A liftRole keeps a lift from replacing an unblock record that cancels other blocks. It is zero for other entries.
type liftRole struct {
	cause Cause
	scope Scope
}
