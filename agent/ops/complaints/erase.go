package complaints

import "slices"

// Redact erases personal data. It applies edit to the reasons of the rejected reports, and retracts the queued
// complaints whose envelope sender edit would change. The next commit of the state file includes the result.
func (in *Inbox) Redact(edit func(string) string) {
	in.mu.Lock()
	defer in.mu.Unlock()

	for i := range in.stats.Rejected {
		in.stats.Rejected[i].Reason = edit(in.stats.Rejected[i].Reason)
	}
	in.rejectedChanged = true

	for _, pending := range slices.Concat(in.forwarded, in.currentBatch, in.queue) {
		if edit(pending.Sender) != pending.Sender {
			pending.withdrawn.Store(true)
			in.deleteLocked(pending)
		}
	}
}
