package datapath

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/hint"
)

// This file detects that attackers get through although the shield is on. It compares the kernel counters, the logs and
// the block table. Each inconsistency becomes one warning that says what to do.
//
// The agent passes in what it observes, with the time, and gets warnings back. It cannot notice an attack on a host that
// gets neither packets nor log lines.

// The limits. A warning must mean something: on a quiet host that is set up well there is none.
const (
	grace       = 10 * time.Second // a session that started so soon after the block was on its way before
	manyPassed  = 3                // sources
	passedFor   = time.Hour        // in
	unreadLines = 300              // lines of an input without one event: another program's, or of a form that is not known
	stillLeast  = 100              // packets that an interface received in a minute, and the program counted none of
	soonAgain   = 10 * time.Minute // after which a standstill is another one
)

// BypassDetector is not safe for concurrent use. The zero value is ready.
type BypassDetector struct {
	passed  []passed
	inputs  map[string]input
	silence silence
	standstill
}

type passed struct {
	source netip.Addr
	at     time.Time
	way    string
}

type input struct{ lines, events uint64 }

// Session takes a session of a blocked source that began at the time at, by the clock of the log. The kernel has dropped its
// packets since the time since, and way returns how they seem to come in. Session reports whether the block should have
// stopped the session.
func (w *BypassDetector) Session(source netip.Addr, at, since time.Time, way func() string) bool {
	if at.Sub(since) < grace {
		return false
	}
	w.forget(at)
	if i := slices.IndexFunc(w.passed, func(p passed) bool { return p.source == source }); i >= 0 {
		w.passed[i].at = at
		return true
	}
	if len(w.passed) < 100 { // more change nothing
		w.passed = append(w.passed, passed{source, at, way()})
	}
	return true
}

func (w *BypassDetector) forget(now time.Time) {
	w.passed = slices.DeleteFunc(w.passed, func(p passed) bool { return now.Sub(p.at) > passedFor })
}

// Line counts lines of an input, and how many of them were events.
func (w *BypassDetector) Line(id string, lines, events int) {
	if w.inputs == nil {
		w.inputs = map[string]input{}
	}
	i := w.inputs[id]
	if events > 0 {
		i = input{events: 1} // what it brings is understood
	} else {
		i.lines += uint64(lines)
	}
	w.inputs[id] = i
}

// Warnings returns the warnings that apply now. A warning keeps its key as long as the problem lasts, and its text changes
// only when there is something new to log.
func (w *BypassDetector) Warnings(now time.Time) map[string]string {
	all := map[string]string{}
	if text := w.standstill.words(); text != "" {
		all["still"] = text
		w.passed = nil // that is how they came in
	}
	if w.forget(now); len(w.passed) >= manyPassed {
		all["passed"] = w.passedWords()
	}
	for id, i := range w.inputs {
		if i.events == 0 && i.lines >= unreadLines {
			all["unread "+id] = id + ": this log brought hundreds of lines, and none of them tells what a client of a mail server did: name the mail server's own log under `logs` (`mxshield-agent check` shows what there is)"
		}
	}
	if w.silence.sure {
		all["silent"] = "clients talk to the mail server, and for minutes no log has told of any: nobody will be blocked. Name its log under `logs` (`mxshield-agent check` shows what there is), see whether what writes it still runs, or say `logs: none` if that is meant"
	}
	return all
}

// passedWords names the way that most of them came.
func (w *BypassDetector) passedWords() string {
	ways := map[string]int{}
	for _, p := range w.passed {
		ways[p.way]++
	}
	var list []string
	for way := range ways {
		list = append(list, way)
	}
	slices.SortFunc(list, func(a, b string) int { return cmp.Or(ways[b]-ways[a], strings.Compare(a, b)) })
	last := slices.MaxFunc(w.passed, func(a, b passed) int { return a.at.Compare(b.at) })
	return fmt.Sprintf("%s started sessions all the same within an hour, the last one %s at %s: %s",
		hint.Count(len(w.passed), "blocked source", "blocked sources"), last.source, last.at.Local().Format("15:04:05"), list[0])
}
