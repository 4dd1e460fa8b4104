package logsearch

import (
	"slices"
	"sync"

	"github.com/mxshield/mxshield/agent/logs/reread"
	"github.com/mxshield/mxshield/agent/parse/format"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// The search can follow mail only in the lines of the built-in parsers. For any other mail server, an empty result does
// not mean that there was no mail. This file finds out from a sample of the lines whether a host has such a server.

const (
	sampledLines      = 2000    // lines of each log that are compared with the formats
	maxUnknownSampled = 100_000 // lines of all logs in which to look for one of a built-in parser
)

// A serverSample is what the first lines of a search show about the servers that have written the logs.
type serverSample struct {
	parser *maillog.Parser
	lines  map[string]int // number of sampled lines, by input ID

	hasFormatMail bool // a format has found accepted or rejected mail
	hasBuiltIn    bool // a line is from a server with a built-in parser
	unknownLines  int
}

// shippedFormats returns all formats that come with the program, including those that an administrator must install.
var shippedFormats = sync.OnceValue(func() []*format.Format {
	var formats []*format.Format
	for name, text := range format.Shipped() {
		if f, errs := maillog.ReadFormat(name, text); len(errs) == 0 {
			formats = append(formats, f)
		}
	}
	return formats
})

// add samples the lines of a block, unless the sample is large enough. configured is Query.Formats.
func (s *serverSample) add(b *reread.Block, configured []*format.Format) {
	if s.parser == nil {
		formats := format.NewSet(slices.Concat(configured, shippedFormats()))
		s.parser = maillog.New(maillog.Options{MaxPending: maxPendingSessions, Formats: formats})
		s.lines = map[string]int{}
	}
	s.parser.SwitchLog(b.InputID, maillog.Auto)

	var e maillog.Event
	for line, ref := range b.Lines() {
		isUndecided := !s.hasBuiltIn && s.unknownLines < maxUnknownSampled
		if s.hasFormatMail || s.lines[b.InputID] >= sampledLines && !isUndecided {
			return
		}
		s.lines[b.InputID]++

		isFormatEvent := s.parser.Parse(line, ref, &e) && e.MTA == maillog.Format
		s.hasFormatMail = isFormatEvent && (e.IsAcceptance() || e.IsMailRejection())

		if s.parser.Progress(line, ref).Server != maillog.Auto {
			s.hasBuiltIn = true
		} else if len(line) > 0 {
			s.unknownLines++
		}
	}
}

// hasUnknown reports whether the logs are, or may be, those of a mail server without a built-in parser.
func (s *serverSample) hasUnknown() bool {
	return s.hasFormatMail || !s.hasBuiltIn && s.unknownLines > 0
}
