package replay

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/hint"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
)

// This file prints the results of a replay.

// print writes an event as a JSON object or as a row.
func (r *replay) print(e *maillog.Event) {
	b := r.out.AvailableBuffer()
	if r.opts.json {
		b = append(b, '{')
		if len(r.opts.files) > 1 {
			name, _ := json.Marshal(r.name)
			b = append(append(append(b, `"file":`...), name...), ',')
		}
		b = strconv.AppendInt(append(b, `"line":`...), int64(r.number), 10)
		b = append(e.Source.AppendTo(append(b, `,"source":"`...)), `","event":"`...)
		b = append(append(b, e.Kind.String()...), '"')
		if e.Count > 1 {
			b = strconv.AppendInt(append(b, `,"count":`...), int64(e.Count), 10)
		}
		b = append(b, "}\n"...)
	} else {
		if len(r.opts.files) > 1 {
			b = append(strconv.AppendQuote(b, r.name), ' ')
		}
		b = fmt.Appendf(b, "%d %s %s %d\n", r.number, e.Source, e.Kind, e.Count)
	}
	_, _ = r.out.Write(b) // Flush returns the error
}

// append appends the block in the format of json.Encoder, which would take five times as long. An attack has many blocks.
func (b *replayBlock) append(to []byte) []byte {
	to = append(b.Prefix.AppendTo(append(to, `{"prefix":"`...)), `","cause":"`...)
	to = append(append(append(to, b.Cause.String()...), `","scope":"`...), b.Scope.String()...)
	for _, f := range [...]struct {
		key string
		at  time.Time
	}{{`","at":"`, b.At}, {`","first":"`, b.First}} {
		to = f.at.AppendFormat(append(to, f.key...), time.RFC3339Nano)
	}
	if to = append(to, `","after_seconds":`...); b.After == 0 || b.After >= 1e-6 {
		to = strconv.AppendFloat(to, b.After, 'f', -1, 64)
	} else {
		after, _ := json.Marshal(b.After)
		to = append(to, after...)
	}
	to = b.Until.AppendFormat(append(to, `,"until":"`...), time.RFC3339Nano)
	to = append(to, `","evidence":`...)
	if plainJSON(b.Evidence) {
		to = append(append(append(to, '"'), b.Evidence...), '"')
	} else {
		evidence, _ := json.Marshal(b.Evidence)
		to = append(to, evidence...)
	}
	to = strconv.AppendInt(append(to, `,"offences_later":`...), int64(b.Later), 10)
	if b.Rules != "" {
		to = append(append(append(to, `,"rules":"`...), b.Rules...), '"')
	}
	to = strconv.AppendInt(append(to, `,"accepted":`...), int64(b.Accepted), 10)
	to = strconv.AppendInt(append(to, `,"authenticated":`...), int64(b.Authenticated), 10)
	to = strconv.AppendInt(append(to, `,"logins":`...), int64(b.Logins), 10)
	to = strconv.AppendInt(append(to, `,"accepted_while_blocked":`...), int64(b.Lost), 10)
	to = strconv.AppendInt(append(to, `,"logins_while_blocked":`...), int64(b.LostLogins), 10)
	for i, u := range b.Unasked {
		if i == 0 {
			to = append(to, `,"not_asked":[`...)
		} else {
			to = append(to, ',')
		}
		to = append(append(append(to, '"'), u...), '"')
	}
	if len(b.Unasked) > 0 {
		to = append(to, ']')
	}
	return append(to, "}\n"...)
}

// plainJSON reports whether s needs no escapes in JSON.
func plainJSON(s string) bool {
	for _, c := range []byte(s) {
		switch {
		case c < ' ', c > '~', c == '"', c == '\\', c == '<', c == '>', c == '&':
			return false
		}
	}
	return true
}

// summary returns the summary, and sorts the blocks and spared sources.
func (r *replay) summary(took time.Duration) *replaySummary {
	slices.SortStableFunc(r.blocks, func(a, b *replayBlock) int {
		return cmp.Or(a.At.Compare(b.At), a.Prefix.Compare(b.Prefix))
	})
	s := &replaySummary{Lines: r.lines, Events: r.found, Blocks: len(r.blocks), Spared: len(r.spared), Seconds: took.Seconds()}
	s.Logins, s.Authenticated, s.Users = int(r.total.Logins), int(r.total.Authenticated), r.blockedUsers()
	s.Notices = slices.Concat(r.notices, r.newInstallationNote(), r.proxyNotes())
	if s.Seconds > 0 {
		s.Rate = float64(r.lines) / s.Seconds
	}
	for _, b := range r.blocks {
		if b.Accepted > 0 {
			s.Accepted++
		}
		if b.Logins > 0 {
			s.WithLogins++
		}
	}
	for list, sources := range r.ifListed {
		for a := range sources {
			if r.blockOf(a) == nil {
				if s.IfListed == nil {
					s.IfListed = map[string]int{}
				}
				s.IfListed[list]++
			}
		}
	}
	s.Open = slices.SortedFunc(maps.Values(r.spared), func(a, b *replaySpared) int {
		return cmp.Or(a.At.Compare(b.At), a.Source.Compare(b.Source))
	})
	return s
}

func (r *replay) report(took time.Duration) {
	s := r.summary(took)
	if r.opts.json {
		for _, b := range r.blocks {
			_, _ = r.out.Write(b.append(r.out.AvailableBuffer())) // Flush returns the error
		}
		_ = json.NewEncoder(r.out).Encode(s)
		return
	}
	if len(r.blocks) > 0 {
		w := tabwriter.NewWriter(r.out, 0, 0, 2, ' ', 0)
		fmt.Fprintln(w, "AT\tPREFIX\tCAUSE\tSCOPE\tAFTER\tLATER\tACCEPTED\tLOGINS\tEVIDENCE")
		for _, b := range r.blocks {
			fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\t%d\t%d\t%d\t%s%s%s\n", localTime(b.At), control.ShortPrefix(b.Prefix), b.Cause, b.Scope, time.Duration(b.After*float64(time.Second)).Round(time.Second), b.Later, b.Accepted, b.Logins, b.Evidence, b.rules(), b.unasked())
		}
		w.Flush()
	}
	r.reportOpen(s)
	fmt.Fprintf(r.out, "%s, %s, %s, %s; %s, %d of them with accepted mail, %d with logins; %s never blocked by rule; %.1f s, %.0f lines/s\n",
		hint.Count(s.Lines, "line", "lines"), hint.Count(s.Events, "event", "events"),
		hint.Count(s.Logins, "successful login", "successful logins"), hint.Count(s.Authenticated, "authenticated message", "authenticated messages"),
		hint.Count(s.Blocks, "block", "blocks"), s.Accepted, s.WithLogins, hint.Count(s.Spared, "source", "sources"), s.Seconds, s.Rate)
	r.sayVerdict("It")
}

// sayVerdict ends the output with what a person can decide by.
func (r *replay) sayVerdict(who string) {
	if words := r.verdictWords(who); words != "" {
		fmt.Fprintf(r.out, "\n%s\n", words)
	}
}

// rules returns the rules behind a block, to be printed after the evidence.
func (b *replayBlock) rules() string {
	if b.Rules == "" {
		return ""
	}
	return " (" + b.Rules + ")"
}

// unasked returns what the DNS did not answer, to be printed after the evidence.
func (b *replayBlock) unasked() string {
	if len(b.Unasked) == 0 {
		return ""
	}
	return "; not asked: " + strings.Join(b.Unasked, ", ")
}

// reportOpen lists the spared sources and the notices. A source that is spared because of its mail is listed only once.
func (r *replay) reportOpen(s *replaySummary) {
	for _, x := range s.Open {
		fmt.Fprintf(r.out, "spared: %s %s: %s (%s: %s)\n", localTime(x.At), control.ShortPrefix(x.Source), x.By, x.Cause, x.Evidence)
	}
	for _, n := range s.Notices {
		if source, ok := strings.CutPrefix(n.Key, "share "); ok {
			if p, err := netip.ParsePrefix(source); err == nil && r.spared[p] != nil {
				continue
			}
		}
		fmt.Fprintf(r.out, "note: %s: %s\n", localTime(n.Since), n.Text)
	}
}

func localTime(t time.Time) string { return t.Local().Format(time.DateTime) }
