package api

import (
	"cmp"
	"errors"
	"fmt"
	"net/http"
	"net/netip"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/detect/allowlist"
)

// This file makes the changes that people order. Each change is in the table and in the kernel, then on disk, and then it is
// answered.

// actions are the names of the changes in the audit trail.
var actions = map[block.Kind]string{block.Block: "block", block.Allow: "allow", block.Clear: "unblock", block.Disallow: "disallow"}

// enter puts an order of a person into force and adds it to the audit trail. The entry needs a kind, a prefix, an end and a
// reason. The caller must call the keeper's written afterwards, and forget if it was an unblock.
func (d *Server) enter(who string, e block.Entry, at time.Time) (block.Result, error) {
	switch e.Kind {
	case block.Block:
		e.Cause, e.Scope = block.Manual, cmp.Or(e.Scope, block.Manual.Scope())
	case block.Allow:
		e.Cause = block.Manual
	}
	r, err := d.Core.Table.Apply(e, at)
	if err != nil {
		return r, err
	}
	switch e.Kind {
	case block.Block:
		d.Core.Ports.Blocked(e.Prefix)
	case block.Clear:
		d.firstLook.StopHolding(e.Prefix)
	case block.Allow:
		d.Core.Book.Edit(e.Prefix.String(), func(n *allowlist.Note) { n.By, n.Used = who, n.Used+uint64(r.OverriddenTotal) })
	case block.Disallow:
		d.Core.Book.Forget(e.Prefix.String())
	}
	d.Core.Messenger.LetIn(&r)
	d.keeper.NoteHand(at, who, actions[e.Kind], e.Prefix, e.Reason)
	return r, nil
}

// forget resets the scores under prefixes that were unblocked.
func (d *Server) forget(list []netip.Prefix) {
	if len(list) == 0 {
		return
	}
	d.Core.Locked(func() {
		d.Core.ResetLocked(list)
		for _, p := range list {
			d.keeper.Reset(p)
		}
	})
}

// one carries out one order and waits until it is on disk.
func (d *Server) one(who string, e block.Entry) (block.Result, error) {
	r, err := d.enter(who, e, time.Now())
	if err != nil {
		return r, err
	}
	d.keeper.LogHand(who, actions[e.Kind], e.Prefix, e.Reason)
	return r, d.keeper.Sync(r.Entry)
}

// Block answers `block`.
func (d *Server) Block(who string, p netip.Prefix, dur time.Duration, forever bool, reason string) (block.Result, error) {
	if dur == 0 {
		dur = d.Core.Config.Block.For
	}
	return d.one(who, block.Entry{Prefix: p, Kind: block.Block, Until: endIn(dur, forever), Reason: reason})
}

// Allow answers `allow add`.
func (d *Server) Allow(who string, p netip.Prefix, dur time.Duration, forever bool, reason string) (block.Result, error) {
	return d.one(who, block.Entry{Prefix: p, Kind: block.Allow, Until: endIn(dur, forever), Reason: reason})
}

func endIn(d time.Duration, forever bool) time.Time {
	if forever {
		return time.Time{}
	}
	return time.Now().Add(d)
}

// Unblock answers `unblock`.
func (d *Server) Unblock(who string, list []netip.Prefix, hold time.Duration, reason string) ([]block.Result, error) {
	now := time.Now()
	results := []block.Result{}
	var errs []error
	var entries []block.Entry
	var cleared []netip.Prefix
	for _, p := range list {
		r, err := d.enter(who, block.Entry{Prefix: p, Kind: block.Clear, Until: now.Add(hold), Reason: reason}, now)
		if err != nil {
			errs = append(errs, err)
			continue
		}
		d.keeper.LogHand(who, "unblock", p, reason)
		results, entries, cleared = append(results, r), append(entries, r.Entry), append(cleared, p)
	}
	d.forget(cleared)
	return results, errors.Join(append(errs, d.keeper.Sync(entries...))...)
}

// Disallow answers `allow remove`.
func (d *Server) Disallow(who string, p netip.Prefix) (block.Result, error) {
	now := time.Now()
	for _, n := range d.Core.Table.Never() {
		if n.Config && n.Prefix == p {
			return block.Result{}, &control.Error{Status: http.StatusConflict, Text: fmt.Sprintf("%s is allowed by the config: %s", p, n.Rule), Hint: "take the line out and reload the agent"}
		}
	}
	if !d.Core.Table.Allowed(p, now) {
		return block.Result{}, &control.Error{Status: http.StatusNotFound, Text: fmt.Sprintf("%s is not allowed, so nothing was removed", p), Hint: "allow list shows what is; the prefix must be the same"}
	}
	return d.one(who, block.Entry{Prefix: p, Kind: block.Disallow})
}

// Off switches the shield off and writes the marker.
func (d *Server) Off(who, reason string) (string, error) {
	if len(reason) > 500 {
		return "", &control.Error{Status: http.StatusBadRequest, Text: "the reason is longer than 500 bytes"}
	}
	names, unwritten, err := d.power.SwitchOff(who, reason)
	if err != nil {
		return "", err
	}
	d.keeper.ByHand(who, "off", netip.Prefix{}, reason)
	d.log.Warn("the shield is OFF: nothing is dropped until `mxshieldctl on`", "by", who, "reason", reason)
	on := "nothing was attached"
	if len(names) > 0 {
		on = "detached from " + strings.Join(names, ", ")
	}
	words := "off: " + on + "; blocks are kept and go on being made; `mxshieldctl on` ends it"
	if d.Core.Config.Cluster != nil {
		words += "; this applies to this host only: its peers keep dropping, and `mxshieldctl unblock` lets a sender in on all of them"
	}
	if unwritten != nil {
		words += "; WARNING: " + control.OffUntilStart + ": " + unwritten.Error()
	}
	d.writeHistory()
	return words, nil
}

// writeHistory writes who did something that the disk need not know. Who is locked out needs no error of a full disk: status warns of it.
func (d *Server) writeHistory() {
	if err := d.keeper.Sync(); err != nil {
		d.log.Warn("the history does not say who switched the shield off or on", "error", err)
	}
}

// On switches the shield on again.
func (d *Server) On(who string) (string, error) {
	was, err := d.power.AllowOn()
	if err != nil {
		return "", err
	}
	if d.shield != nil {
		if err := d.Core.Resync(true); err != nil {
			d.alarms.Warn("kernel", "not every block is in the kernel", err)
		}
	}
	if err := d.power.Attach(); err != nil {
		return "", err
	}
	if !was {
		return "it was not off", nil
	}
	d.keeper.ByHand(who, "on", netip.Prefix{}, "")
	words := "on"
	if d.shield == nil {
		words = "the marker is gone; this is a dry run, so nothing is attached"
	} else if on, err := d.shield.Attachments(); err == nil {
		var names []string
		for _, a := range on {
			names = append(names, a.Interface+" ("+string(a.Mode)+")")
		}
		words = "on: attached to " + strings.Join(names, ", ")
	}
	d.writeHistory()
	return words, nil
}
