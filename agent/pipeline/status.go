package pipeline

import (
	"fmt"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/logs/inputs"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// EventCounts holds the number of events by mail server and kind.
type EventCounts [maillog.NumMTAs][maillog.NumKinds]uint64

// Events returns the number of events since the agent started.
func (p *Pipeline) Events() EventCounts {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.eventCounts
}

// Status adds the event counters and the notes about the first start to s, and any problems to warnings.
func (p *Pipeline) Status(s *control.Status, warnings map[string]string) {
	p.mu.Lock()
	defer p.mu.Unlock()

	s.Notes = append(s.Notes, p.budget.omitted.notes(s.Now)...)
	if p.readsRotatedLogs.Load() && s.Now.Sub(p.opts.FirstStart) > backfillTarget {
		warnings["behind rotated"] = "rotated logs" + inputs.BehindWarning
	}

	for i, text := range p.loginNames.Warnings() {
		warnings[fmt.Sprintf("unnamed %d", i)] = text
	}
	if text := p.parser.AcceptanceWarning(); text != "" {
		warnings["unaccepted"] = text
	}
	for _, name := range p.parser.MismatchedFormats() {
		warnings["format "+name] = "log format " + name + ": most lines match only the start of a pattern, " +
			"so events may be missed; check whether the program's version has changed its log format " +
			"(see `mxshieldctl manual logs`)"
	}

	s.Events = map[string]uint64{}
	s.EventsByMTA = map[string]map[string]uint64{}
	for mta, kinds := range p.eventCounts {
		byKind := map[string]uint64{}
		for kind, n := range kinds {
			if n > 0 {
				name := maillog.Kind(kind).String()
				byKind[name] = n
				s.Events[name] += n
			}
		}
		if len(byKind) > 0 {
			s.EventsByMTA[maillog.MTA(mta).String()] = byKind
		}
	}
}
