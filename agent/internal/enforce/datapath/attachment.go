package datapath

import (
	"errors"
	"log/slog"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/internal/health"
	"github.com/mxshield/mxshield/bpf"
)

// Attachment attaches the program to the interfaces, and keeps it attached unless somebody switched the shield off.
type Attachment struct {
	log     *slog.Logger
	alarms  *health.Warnings
	shield  *bpf.Shield // nil in a dry run
	generic bool        // the config asks for generic XDP
	dir     string      // the folder of the marker that says that the shield is off
	socket  string      // the path of the control socket
	table   *block.Table
	fresh   func() // called when packets are dropped again, because blocked sources may have open sessions by now

	mu     sync.Mutex // held while the program is attached or detached
	next   time.Time  // when to look at the interfaces again even if nothing has happened; guarded by mu
	marker atomic.Pointer[control.Marker]
	inMind bool // guarded by mu: the shield is off, and the disk did not take the marker
	began  atomic.Pointer[time.Time]
}

// newPower takes the marker that an earlier agent left, or nil.
func newPower(o *Options, fresh func()) *Attachment {
	p := &Attachment{
		log: o.Log, alarms: o.Warnings, shield: o.Shield, generic: o.Config.Attach == string(bpf.Generic), dir: filepath.Dir(o.Config.State), fresh: fresh,
		socket: o.Config.Socket, table: o.Table,
	}
	p.setMarker(o.Off)
	return p
}

// setMarker records the state, and makes watchers follow it.
func (p *Attachment) setMarker(m *control.Marker) {
	p.marker.Store(m)
	p.table.PauseWatch(m != nil || p.shield == nil)
	if m == nil {
		p.alarms.Check("watchers off", "watchers still report an empty set, although mxshield is on", control.ResumeWatchers(p.socket))
	}
}

// Off returns who switched the shield off and when, or nil if it is on. Any lock may be held.
func (p *Attachment) Off() *control.Marker { return p.marker.Load() }

// since returns when the shield was last switched on or attached again.
func (p *Attachment) since() time.Time {
	if t := p.began.Load(); t != nil {
		return *t
	}
	return time.Time{}
}

func (p *Attachment) begin() {
	now := time.Now()
	p.began.Store(&now)
}

// Attach attaches the program to the interfaces unless the shield is off. It returns an error if no interface is shielded.
func (p *Attachment) Attach() error {
	if p.shield == nil {
		return nil
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if m := p.Off(); m != nil {
		p.log.Warn("the shield is OFF: nothing is dropped until `mxshieldctl on`", "since", m.Since, "by", m.By, "reason", m.Reason)
		return p.shield.Detach()
	}
	if on, err := p.attachLocked(); err != nil && on == 0 {
		return err
	}
	p.begin()
	p.fresh()
	return nil
}

// Follow attaches the program to new and renamed interfaces. It also obeys a marker that mxshieldctl changed without the agent.
func (p *Attachment) Follow() { p.Look(true) }

// rest is how many times longer than a look at the interfaces the pause after it is, if nothing has happened. With 500
// interfaces a look takes half a second.
const rest = 200

// Look obeys the marker. It also looks at the interfaces if something happened or the last look was long ago.
func (p *Attachment) Look(happened bool) {
	if p.shield == nil {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	was := p.Off()
	m := p.markerLocked()
	p.setMarker(m)
	if m != nil {
		if was == nil {
			p.log.Warn("the shield was switched OFF while this agent did not answer", "since", m.Since, "by", m.By, "reason", m.Reason)
			if err := p.shield.Detach(); err != nil {
				p.alarms.Warn("attach", "the program could not be detached after `mxshieldctl off`", err)
			}
		}
		return
	}
	if was != nil {
		p.log.Info("the shield was switched on while this agent did not answer")
		p.begin()
	}
	began := time.Now()
	if happened || was != nil || !began.Before(p.next) {
		_, _ = p.attachLocked() // the error is in status and in the log
		p.next = time.Now().Add(rest * time.Since(began))
	}
}

// markerLocked returns the marker. `mxshieldctl off` and `on` do not wait for an agent that hangs: so the one on disk is the truth, if the
// disk took it.
func (p *Attachment) markerLocked() *control.Marker {
	m, err := control.ReadMarker(p.dir)
	if err != nil || m == nil && p.inMind {
		return p.Off()
	}
	p.inMind = false
	return m
}

// attachLocked attaches the program, warns of problems, and returns how many interfaces are shielded.
func (p *Attachment) attachLocked() (int, error) {
	err := p.shield.Attach()
	on, aerr := p.shield.Attachments()
	if err = errors.Join(err, aerr); err != nil {
		p.alarms.Warn("attach", "not every interface is shielded", err)
	} else {
		p.alarms.Clear("attach")
	}
	var generic []string
	for _, a := range on {
		if a.Mode == bpf.Generic && !p.generic { // if the config asks for it, status has a note instead
			generic = append(generic, a.Interface)
		}
	}
	if generic != nil {
		p.alarms.Warn("mode", strings.Join(generic, ", ")+": shielded by generic XDP, which slows down everything that the host receives; neither tcx nor clsact works here", nil)
	} else {
		p.alarms.Clear("mode")
	}
	return len(on), err
}

// AttachAnew attaches the program again to interfaces where it does not see packets any more.
func (p *Attachment) AttachAnew(where []string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.Off() != nil {
		return // the shield has just been switched off
	}
	if err := p.shield.DetachFrom(where); err != nil {
		p.log.Warn("detach the program", "interfaces", where, "error", err)
	}
	_, _ = p.attachLocked() // the error is in status and in the log
	p.begin()
	p.fresh()
}

// SwitchOff detaches the program from all interfaces and writes the marker. It returns the names of the interfaces.
// unwritten is why the marker is not on disk: then the shield is off until this agent ends.
func (p *Attachment) SwitchOff(who, reason string) (names []string, unwritten, err error) {
	m := &control.Marker{Off: control.Off{Since: time.Now(), By: who, Reason: reason}}
	p.mu.Lock()
	defer p.mu.Unlock()
	if was := p.Off(); was != nil { // add to what an earlier off detached
		m.Interfaces = was.Interfaces
	}
	if p.shield != nil {
		on, err := p.shield.Attachments()
		if err != nil {
			return nil, nil, err
		}
		if len(on) > 0 {
			m.Interfaces = nil
		}
		for _, a := range on {
			m.Interfaces = append(m.Interfaces, control.Interface{Name: a.Interface, Mode: string(a.Mode)})
			names = append(names, a.Interface)
		}
	}
	// Write the marker first, because an agent that starts now must find it. Detach even if it cannot be written.
	unwritten = control.WriteMarker(p.dir, m)
	p.inMind = unwritten != nil
	p.setMarker(m)
	if p.shield != nil {
		if err := p.shield.Detach(); err != nil {
			return nil, unwritten, err
		}
	}
	return names, unwritten, nil
}

// AllowOn removes the marker, so that attach works again. It reports whether there was one.
func (p *Attachment) AllowOn() (was bool, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	was = p.Off() != nil
	if err := control.RemoveMarker(p.dir); err != nil {
		return was, err
	}
	p.setMarker(nil)
	p.inMind = false
	return was, nil
}
