package block

import "time"

// ShieldMailboxes sets the time from which blocks with ScopeAll also close the mailbox ports (IMAP, POP3, ManageSieve),
// so that a source blocked for brute force cannot continue its attack there. Manual blocks created before that time
// continue to leave these ports open. The next ResyncEach call applies the change to the kernel.
func (t *Table) ShieldMailboxes(since time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()
	// The time is rounded like Entry.Since, so that a block from the same second does not count as older.
	t.enforcer.mailboxProtectionStart = floorUnix32(since)
}

// sinkScope returns the scope value that makes the kernel close the ports that o blocks. In the kernel the values are
// cumulative: ScopeMX closes the MX ports, ScopeSubmission also the submission ports, and ScopeAll also the mailbox
// ports.
func (enf *enforcer) sinkScope(o *outcome) Scope {
	if o.recordID == noRecord || o.scope != ScopeAll {
		return o.scope
	}

	rec := enf.decider.records.at(o.recordID)
	if !rec.isAutomatic() && rec.since < enf.mailboxProtectionStart {
		return ScopeSubmission // the operator made this block when it did not close the mailbox ports
	}
	return ScopeAll
}

// ClosesMailboxes reports whether a decision blocks access to the IMAP, POP3 and ManageSieve ports.
func (t *Table) ClosesMailboxes(d *Decision) bool {
	t.mu.Lock()
	defer t.mu.Unlock()

	isManual := d.By != nil && !d.By.Automatic()
	predatesProtection := isManual && ceilUnix32(d.By.Since) < t.enforcer.mailboxProtectionStart
	return d.Drop && d.Scope == ScopeAll && !predatesProtection
}
