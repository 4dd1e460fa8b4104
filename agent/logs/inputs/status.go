package inputs

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/health"
	"github.com/mxshield/mxshield/agent/lib/hint"
	"github.com/mxshield/mxshield/agent/logs/discover"
	"github.com/mxshield/mxshield/agent/logs/stream"
)

// maxListedFiles is the number of files per glob pattern that the status lists. Further files are listed only if they
// have a problem.
const maxListedFiles = 64

// maxLag is how far behind an input can be before the status warns.
const maxLag = 30 * time.Second

// BehindWarning follows the name of a log that is read too slowly.
const BehindWarning = ": reading is at least 30 seconds behind, so attacks are blocked late; " +
	"if the host is short of CPU time, run `systemctl set-property mxshield-agent CPUWeight=1000`"

// AddStatus appends the status of each input to the agent's status, and adds any problems to warnings. The key of a
// warning is the kind of problem and the input's ID, such as "unread file:/var/log/mail.log". The files that match a
// glob pattern are listed after the pattern.
func (l *Logs) AddStatus(status *control.Status, warnings map[string]string) {
	addLog := func(s stream.Status, parent string) {
		in, isBehind := l.describeLog(&s, parent, status.Now)
		status.Inputs = append(status.Inputs, in)
		addWarnings(warnings, &s, status.Now)
		if isBehind {
			warnings["behind "+s.Input] = s.Input + BehindWarning
		}
	}

	for _, in := range l.ActiveInputs() {
		s := in.Status()
		parts := []stream.Status{s}
		multi, isMulti := in.(multiInput)
		if isMulti {
			parts = multi.Parts()
		}

		s.Missing = s.Missing && !discover.MayBeMissing(l.activeIDs(), s.Input)
		if text := describeProblem(&s); text != "" {
			warnings["unread "+s.Input] = text
		}
		if text := describeFullDisk(s.Input, parts); text != "" {
			warnings["unread full "+s.Input] = text
		}
		if !isMulti {
			addLog(s, "")
			continue
		}

		// Error counters and warnings are reported for the individual files, not for the pattern.
		status.Inputs = append(status.Inputs, summarize(&s))
		if len(parts) > maxListedFiles { // list the most recently written files; a shorter list stays sorted by name
			slices.SortStableFunc(parts, func(a, b stream.Status) int { return b.LastLineAt.Compare(a.LastLineAt) })
		}
		for i, part := range parts {
			if i < maxListedFiles || hasProblem(&part) {
				addLog(part, s.Input)
			}
		}
	}
}

// summarize returns the state and the progress of an input.
func summarize(s *stream.Status) control.Input {
	in := control.Input{
		ID:        s.Input,
		State:     s.State,
		Detail:    s.Detail,
		Lag:       s.Lag,
		Lines:     s.Lines,
		LastLine:  s.LastLineAt,
		LastError: s.LastError,
	}
	if s.State == stream.Starting { // not a state of the API
		in.State = stream.Waiting
		in.Detail = "starting to read the log"
	}
	return in
}

// describeLog returns the full status of a single log, and whether it is maxLag behind. parent is the ID of the input
// that it is a part of, if any.
func (l *Logs) describeLog(s *stream.Status, parent string, now time.Time) (in control.Input, isBehind bool) {
	in = summarize(s)
	in.Of = parent
	in.Truncated = s.Truncated
	in.Suppressed = s.Suppressed
	in.Untrusted = s.Untrusted
	in.Dropped = s.Dropped
	if s.TimeZoneNote != "" {
		in.Detail = strings.TrimPrefix(in.Detail+"; "+s.TimeZoneNote, "; ")
	}

	l.mu.Lock()
	newestEvent := l.newestEventTime[s.Input]
	backlogSince, hasBacklog := l.backlogSince[s.Input]
	l.mu.Unlock()

	lag := s.Delay
	hasUnreadLines := s.State == stream.Reading || s.Lag > 0
	if hasUnreadLines && !newestEvent.IsZero() {
		lag = max(0, now.Sub(newestEvent))
	}
	in.LagSeconds = lag.Round(time.Millisecond).Seconds()

	// After an idle period or a restart, the newest event is old although the backlog is read at once.
	hasLastingBacklog := hasBacklog && min(lag, now.Sub(backlogSince)) >= maxLag
	return in, hasLastingBacklog || s.Delay >= maxLag
}

// addWarnings adds a warning for each reason why lines of a single log were lost or ignored.
func addWarnings(warnings map[string]string, s *stream.Status, now time.Time) {
	if now.Sub(s.SuppressedAt) < health.EventLifetime {
		warnings["suppressed "+s.Input] = fmt.Sprintf("%s: %s dropped by syslog or journald rate limiting, "+
			"so attacks may be missed; %s",
			s.Input, hint.Count(s.Suppressed, "log message was", "log messages were"), s.SuppressionHint)
	}

	if now.Sub(s.LossDetectedAt) < health.EventLifetime {
		warnings["lost "+s.Input] = s.Input + ": lines of a rotated log may have been missed, " +
			"because the file was deleted or cannot be read; the agent's log has the details"
	}

	if now.Sub(s.LoginIgnoredAt) < time.Hour {
		warnings["forgeable "+s.Input] = s.Input + ": Dovecot's logins are ignored, " +
			"because any client can forge them through nginx's lines in the same output; " +
			"in Mailu, write info_log_path = /proc/1/fd/1 to overrides/nginx/dovecot/proxy.conf and restart front"
	}

	if now.Sub(s.DroppedAt) < health.EventLifetime {
		warnings["dropped "+s.Input] = fmt.Sprintf("%s: the kernel dropped %s because the receive buffer was full, "+
			"so log lines were lost; raise net.core.rmem_max, or use a Unix socket",
			s.Input, hint.Count(s.Dropped, "datagram", "datagrams"))
	}

	if s.State == stream.Ended {
		warnings["ended "+s.Input] = s.Detail + "; restart the agent together with the command that pipes the log to it"
	}
}

// hasProblem reports whether a file cannot be read, or some of its lines were lost or ignored.
func hasProblem(s *stream.Status) bool {
	missedLines := s.Suppressed > 0 || !s.LossDetectedAt.IsZero() || !s.LoginIgnoredAt.IsZero()
	return missedLines || s.State == stream.Failed
}

// describeProblem returns why an input or some of its files cannot be read, and how to fix that. It returns "" if there
// is no problem.
func describeProblem(s *stream.Status) string {
	switch {
	case s.State == stream.Failed:
		return s.Input + ": " + s.LastError
	case s.ExcessFiles > 0:
		return fmt.Sprintf("%s: the pattern matches too many files, so %s not read; "+
			"narrow the pattern, or split it into several patterns",
			s.Input, hint.Count(s.ExcessFiles, "file is", "files are"))
	case s.HiddenByProtectHome:
		return s.Input + ": " + s.Detail
	case s.Compressed:
		return s.Input + ": a compressed file cannot be followed; " +
			"follow the current log, or read this one with `mxshield-agent replay FILE`"
	case s.CRLineEnds:
		return s.Input + ": lines end in a carriage return (CR) without a line feed (LF), so they are not read; " +
			"make the program that writes the log end its lines in LF or CRLF"
	case s.Missing && s.LastError != "": // for a container, LastError describes what is missing
		return s.Input + ": " + s.LastError
	case s.Missing:
		return s.Input + ": the log does not exist and is not being read (" + s.Detail + "); " +
			"set `logs` in the config to the mail server's log (run `mxshield-agent check` to list the available logs)"
	}
	return ""
}
