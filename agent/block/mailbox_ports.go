package block

import "time"

// ShieldMailboxes sets the time from which blocks with ScopeAll also close the mailbox ports (IMAP, POP3, ManageSieve),
// so that a source blocked for brute force cannot continue its attack there. Manual blocks created before that time
// continue to leave these ports open. The next ResyncEach applies the change to the Sink.
func (t *Table) ShieldMailboxes(since time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()
	// The time is rounded like Entry.Since, so that a block from the same second does not count as older.
	t.enforcer.mailboxProtectionStart = floorUnix32(since)
}

// sinkScope converts the scope of o to the Sink's encoding, in which ScopeMX closes the MX ports, ScopeSubmission also
// closes the submission ports, and ScopeAll also closes the mailbox ports.
func (enf *enforcer) sinkScope(o *outcome) Scope {
	if o.recordID == 0 {
		return o.scope
	}
	if n := enf.decider.records.at(o.recordID); o.scope == ScopeAll && !n.isAutomatic() && n.since < enf.mailboxProtectionStart {
		return ScopeSubmission
	}
	return o.scope
}

// ClosesMailboxes reports whether a decision closes the mailbox ports.
func (t *Table) ClosesMailboxes(d *Decision) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return d.Drop && d.Scope == ScopeAll && !(d.By != nil && !d.By.Automatic() && ceilUnix32(d.By.Since) < t.enforcer.mailboxProtectionStart)
}
