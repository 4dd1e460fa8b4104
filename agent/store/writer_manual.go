package store

import (
	"errors"
	"io/fs"
	"net/http"
	"net/netip"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/lib/diskio"
)

// This file handles manual changes, such as an operator's `mxshieldctl block 192.0.2.1`.
//
// The command must not report success before the change is on disk, and must not wait for the queue of automatic
// changes either. Its handler therefore calls AuditManual and then Sync, which writes only the manual changes.
// Commands that arrive during that write share the next transaction.

// Sync publishes pending manual changes to the peers and writes them to disk. The arguments are the block table entries
// that the change created. If Sync returns an error, the change is in effect but may be lost on restart. If the disk
// hangs, Sync returns an error after StallTimeout, and the write continues in the background.
func (w *Writer) Sync(entries ...block.Entry) error {
	if err := w.await(w.StartSync(entries...)); err != nil {
		return w.WrapWriteError(err)
	}
	return nil
}

// StartSync is like Sync, but does not wait for the write.
func (w *Writer) StartSync(entries ...block.Entry) *diskio.Call {
	w.opts.Publish()

	w.mu.Lock()
	defer w.mu.Unlock()

	if w.isWriteStalled() {
		// While the disk hangs, the list must not grow without limit. Dropping old entries is safe: the caller gets an
		// error, and a regular batch saves them later.
		w.pendingManual.Entries = appendPending(w.pendingManual.Entries, entries...)
	} else {
		w.pendingManual.Entries = append(w.pendingManual.Entries, entries...)
	}

	if w.nextSync == nil {
		w.nextSync = diskio.Go(w.writeManual)
	}
	return w.nextSync
}

// writeManual writes all pending manual changes in one transaction.
func (w *Writer) writeManual() error {
	w.manualMu.Lock()
	defer w.manualMu.Unlock()

	// Take the pending changes. Later ones start a new write.
	w.mu.Lock()
	batch := w.pendingManual
	w.pendingManual = Batch{}
	w.nextSync = nil
	resets := w.scoreResets.putNew(&batch)
	w.manualInFlight = batch
	w.mu.Unlock()

	err := w.write(&batch)

	w.mu.Lock()
	defer w.mu.Unlock()
	w.manualInFlight = Batch{}
	w.scoreResets.add(resets) // only now, so that no batch deletes the record before it is written
	if err == nil {
		return nil
	}

	// Leave the changes to a regular batch.
	w.lastErr = err
	w.batch.Entries = appendPending(w.batch.Entries, batch.Entries...)
	w.batch.Audit = appendPending(w.batch.Audit, batch.Audit...)
	w.batch.Extra = mergeMaps(w.batch.Extra, batch.Extra)
	return err
}

// SyncAll is like Sync, but also waits until all earlier changes are on disk.
func (w *Writer) SyncAll() error {
	if err := w.Sync(); err != nil {
		return err
	}
	if err := w.await(diskio.Go(w.Commit)); err != nil {
		return w.WrapWriteError(err)
	}
	return nil
}

// AuditCapacity is the number of manual changes that the audit trail retains.
const AuditCapacity = maxAuditRecords

// RecordManual adds a manual change to the audit trail and logs it.
func (w *Writer) RecordManual(who, action string, p netip.Prefix, detail string) {
	w.AuditManual(time.Now(), who, action, p, detail)
	w.LogManual(who, action, p, detail)
}

// AuditManual adds a manual change to the audit trail.
func (w *Writer) AuditManual(at time.Time, who, action string, p netip.Prefix, detail string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.pendingManual.Audit = appendPending(w.pendingManual.Audit, Audit{
		Time:   at.UTC(),
		Who:    who,
		Action: action,
		Prefix: p,
		Detail: detail,
	})
}

// LogManual logs a manual change without adding it to the audit trail.
func (w *Writer) LogManual(who, action string, p netip.Prefix, detail string) {
	args := []any{"action", action, "who", who}
	if p.IsValid() {
		args = append(args, "prefix", p)
	}
	if detail != "" {
		args = append(args, "detail", detail)
	}
	w.log.Info("manual change", args...)
}

// WrapWriteError returns the API error for a change that is in effect but could not be saved.
func (w *Writer) WrapWriteError(err error) error {
	return &control.Error{
		Status: http.StatusInternalServerError,
		Text:   "the change was applied but could not be saved to the state file: " + err.Error(),
		Hint:   "the change is lost if the agent restarts before it is saved; " + w.writeErrorHint(err),
	}
}

// writeErrorHint returns advice for the operator about a state file that cannot be written.
func (w *Writer) writeErrorHint(err error) string {
	path := w.file.path
	if errors.Is(err, diskio.ErrStalled) {
		return "check the storage of " + path + "; saving resumes automatically when the disk responds"
	}
	if errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT) {
		return "free some disk space for " + path + ", and saving resumes automatically"
	}

	dir := filepath.Dir(path)
	if _, err := os.Lstat(dir); errors.Is(err, fs.ErrNotExist) {
		// systemd makes a recreated directory visible to the service only when the service restarts.
		return dir + " no longer exists: run `mxshieldctl export >blocks.json`, restart the agent, " +
			"then run `mxshieldctl import blocks.json`"
	}
	return "saving resumes automatically when " + path + " is writable again"
}
