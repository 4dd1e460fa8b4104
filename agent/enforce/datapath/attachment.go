package datapath

import (
	"errors"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/lib/diskio"
	"github.com/mxshield/mxshield/agent/lib/hint"
	"github.com/mxshield/mxshield/bpf"
)

// Attachment attaches the BPF program (the shield) to the network interfaces and keeps it attached, unless an operator
// has switched it off.
//
// `mxshieldctl off` must work even if the agent hangs, and must outlast a restart. It is therefore recorded in a marker
// file in the state directory. The command normally calls SwitchOff through the control socket. If the agent does not
// respond, the command writes the file itself, and Reconcile finds it later.
type Attachment struct {
	opts   *Options
	shield attacher // nil in a dry run

	offMarker    atomic.Pointer[control.Marker] // nil while the shield is on
	activatedAt  atomic.Pointer[time.Time]      // when the shield was last switched on or reattached; never nil
	markerWrites diskio.Queue                   // writes and removes the marker file

	mu            sync.Mutex       // serializes attaching and detaching, and guards the fields below
	attached      []bpf.Attachment // result of the last scan of the interfaces, or nil if that failed
	scannedAt     time.Time        // time of the last scan
	nextScan      time.Time        // time of the next periodic scan
	markerUnsaved bool             // the shield is off, but the marker file could not be written
}

// attacher is the part of bpf.Shield that an Attachment uses.
type attacher interface {
	Attach() error
	Attachments() ([]bpf.Attachment, error)
	Detach() error
	DetachFrom(interfaces []string) error
}

// newAttachment returns an Attachment. It starts switched off if o.OffMarker is set, which means that the shield was
// switched off before the agent started.
func newAttachment(o *Options) *Attachment {
	att := &Attachment{opts: o}
	if o.Shield != nil {
		att.shield = o.Shield
	}

	att.activatedAt.Store(new(time.Time))
	att.setOffMarker(o.OffMarker)
	return att
}

// setOffMarker records that the shield is switched off, or on if m is nil. While it is off, and in a dry run, the
// control clients that watch the block table are told that nothing is blocked.
func (att *Attachment) setOffMarker(m *control.Marker) {
	att.offMarker.Store(m)
	att.opts.Table.PauseWatch(m != nil || att.shield == nil)
	if m == nil {
		err := control.ResumeWatchers(att.opts.Socket)
		att.opts.Warnings.Check("watchers off", "cannot resume the watch clients, "+
			"so they still report an empty blocklist although mxshield is on", err)
	}
}

// OffMarker returns the record of when and by which user the shield was switched off, or nil if it is on. It may be
// called with any lock held.
func (att *Attachment) OffMarker() *control.Marker { return att.offMarker.Load() }

// markActive records that the shield has just been switched on or reattached.
func (att *Attachment) markActive() { att.activatedAt.Store(new(time.Now())) }

// markAttached records that the program drops packets again. It also has the sessions closed that blocked sources may
// have opened while the program was detached.
func (att *Attachment) markAttached() {
	att.markActive()
	att.opts.BlocksChanged.Notify()
}

// Attach attaches the BPF program to the interfaces unless an operator has switched the shield off. It returns an error
// if no interface could be protected.
func (att *Attachment) Attach() error {
	if att.shield == nil {
		return nil
	}

	att.mu.Lock()
	defer att.mu.Unlock()
	if m := att.OffMarker(); m != nil {
		att.opts.Log.Warn("mxshield is OFF; no packets are dropped until you run `mxshieldctl on`",
			"since", m.Since, "by", m.By, "reason", m.Reason)
		return att.shield.Detach()
	}

	protected, err := att.attachLocked()
	if err != nil && protected == 0 {
		return err
	}
	att.markAttached()
	return nil
}

// Rescan attaches the BPF program to new and renamed interfaces. It also applies a `mxshieldctl off` or `on` that
// changed only the marker file, without contacting the agent.
func (att *Attachment) Rescan() {
	const linksChanged = true
	att.Reconcile(linksChanged)
}

// idleFactor limits the cost of polling: if nothing changed, the next interface scan waits 200 times as long as the
// last one took. With 500 interfaces, a scan takes half a second.
const idleFactor = 200

// Reconcile switches the shield off or on according to the marker file that `mxshieldctl off` writes. It also scans the
// interfaces if linksChanged is set or a periodic scan is due.
func (att *Attachment) Reconcile(linksChanged bool) {
	if att.shield == nil {
		return
	}

	att.mu.Lock()
	defer att.mu.Unlock()

	// Follow the marker file.
	wasOff := att.OffMarker() != nil
	marker := att.readOffMarkerLocked()
	att.setOffMarker(marker)
	if marker != nil {
		if !wasOff {
			att.detachLateLocked(marker)
		}
		return
	}
	if wasOff {
		att.opts.Log.Info("mxshield was switched on while the agent was not responding")
		att.markActive()
	}

	// Scan the interfaces if something has changed. Otherwise check periodically that the program is still attached.
	start := time.Now()
	changed := linksChanged || wasOff
	if !changed && start.Before(att.nextScan) {
		return
	}
	if changed || start.Sub(att.scannedAt) >= maxScanAge || !att.isIntactLocked() {
		_, _ = att.attachLocked() // attachLocked reports the error as a warning
	}
	att.nextScan = time.Now().Add(idleFactor * time.Since(start))
}

// detachLateLocked completes a `mxshieldctl off` that has only written the marker file.
func (att *Attachment) detachLateLocked(m *control.Marker) {
	att.opts.Log.Warn("mxshield was switched OFF while the agent was not responding",
		"since", m.Since, "by", m.By, "reason", m.Reason)
	if err := att.shield.Detach(); err != nil {
		att.opts.Warnings.Warn("attach",
			"cannot detach the eBPF filter after `mxshieldctl off`, so it may still drop packets", err)
	}
}

// maxScanAge is how long a periodic scan can be replaced by a check of the existing attachments, which is much cheaper.
// The kernel announces changes to interfaces and routes, so the scan is only a fallback for finding those.
const maxScanAge = time.Minute

// isIntactLocked reports whether the last scan succeeded and the program is still attached as that scan left it.
func (att *Attachment) isIntactLocked() bool {
	attached, err := att.shield.Attachments()
	return err == nil && len(attached) > 0 && slices.Equal(attached, att.attached)
}

// readOffMarkerLocked returns the record of the `mxshieldctl off` command, or nil if the shield is on. The `off` and
// `on` commands do not wait for a hung agent, so the marker file is authoritative unless it could not be written.
func (att *Attachment) readOffMarkerLocked() *control.Marker {
	if att.markerWrites.Busy() { // the file is out of date
		return att.OffMarker()
	}

	m, err := control.ReadMarker(att.opts.StateDir)
	wasNeverWritten := m == nil && att.markerUnsaved
	if err != nil || wasNeverWritten {
		return att.OffMarker()
	}
	att.markerUnsaved = false
	return m
}

// attachLocked attaches the program, raises warnings for any problems, and returns the number of protected interfaces.
func (att *Attachment) attachLocked() (int, error) {
	attachErr := att.shield.Attach()
	attached, listErr := att.shield.Attachments()
	err := errors.Join(attachErr, listErr)

	att.scannedAt = time.Now()
	att.attached = attached
	if err != nil {
		att.attached = nil // makes the next periodic scan try again; see isIntactLocked
	}
	att.opts.Warnings.Check("attach", "some interfaces are not protected by the eBPF filter", err)

	// Generic XDP is the slowest attach mode, so warn if it is in use as a fallback.
	var genericInterfaces []string
	for _, a := range attached {
		// If the config selects generic XDP, the status shows a note instead of a warning.
		if a.Mode == bpf.Generic && att.opts.Attach != bpf.Generic {
			genericInterfaces = append(genericInterfaces, a.Interface)
		}
	}
	if genericInterfaces != nil {
		text := "using generic XDP because neither tcx nor clsact is available; this slows down all incoming traffic"
		att.opts.Warnings.Warn("mode", strings.Join(genericInterfaces, ", ")+": "+text, nil)
	} else {
		att.opts.Warnings.Clear("mode")
	}
	return len(attached), err
}

// Reattach detaches the program from the named interfaces, on which it no longer sees packets, and attaches it again.
func (att *Attachment) Reattach(interfaces []string) {
	att.mu.Lock()
	defer att.mu.Unlock()
	if att.OffMarker() != nil {
		return // the shield has just been switched off
	}

	if err := att.shield.DetachFrom(interfaces); err != nil {
		att.opts.Log.Warn("cannot detach the eBPF filter", "interfaces", hint.List(interfaces), "error", err)
	}
	_, _ = att.attachLocked() // attachLocked reports the error as a warning
	att.markAttached()
}

// markerTimeout limits the wait for a hung disk, so that `mxshieldctl off` gets its response in time.
const markerTimeout = 2 * time.Second

// SwitchOff writes a marker file that keeps the shield off, detaches the BPF program from all interfaces and returns
// their names. If the file cannot be written, markerErr is the reason, and the shield stays off only until this agent
// exits.
func (att *Attachment) SwitchOff(user, reason string) (names []string, markerErr, err error) {
	marker := &control.Marker{Off: control.Off{Since: time.Now(), By: user, Reason: reason}}

	att.mu.Lock()
	defer att.mu.Unlock()
	// Keep the record of the interfaces that an earlier `off` command detached.
	if previous := att.OffMarker(); previous != nil {
		marker.Interfaces = previous.Interfaces
	}

	// Record the interfaces that are about to be detached.
	if att.shield != nil {
		attached, err := att.shield.Attachments()
		if err != nil {
			return nil, nil, err
		}
		if len(attached) > 0 {
			marker.Interfaces = nil
		}
		for _, a := range attached {
			marker.Interfaces = append(marker.Interfaces, control.Interface{Name: a.Interface, Mode: string(a.Mode)})
			names = append(names, a.Interface)
		}
	}

	// Write the off marker before detaching, so that an agent that starts at this moment finds it. Detach even if the
	// marker cannot be written.
	markerErr = att.markerWrites.Do(control.MarkerName, markerTimeout, func() error {
		return control.WriteMarker(att.opts.StateDir, marker)
	})
	att.markerUnsaved = markerErr != nil
	att.setOffMarker(marker)

	if att.shield != nil {
		if err := att.shield.Detach(); err != nil {
			return nil, markerErr, err
		}
	}
	return names, markerErr, nil
}

// ClearOffMarker removes the marker file that keeps the shield off, so that Attach takes effect again. It reports
// whether the shield was off. If the error is diskio.ErrStalled, only the removal of the file is still pending.
func (att *Attachment) ClearOffMarker() (wasOff bool, err error) {
	att.mu.Lock()
	defer att.mu.Unlock()

	wasOff = att.OffMarker() != nil
	err = att.markerWrites.Do(control.MarkerName, markerTimeout, func() error {
		return control.RemoveMarker(att.opts.StateDir)
	})
	if err != nil && !errors.Is(err, diskio.ErrStalled) {
		return wasOff, err
	}

	att.setOffMarker(nil)
	att.markerUnsaved = false
	return wasOff, err
}
