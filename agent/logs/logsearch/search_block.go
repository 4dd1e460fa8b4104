package logsearch

import (
	"bytes"
	"fmt"

	"github.com/mxshield/mxshield/agent/logs/reread"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// This file finds the senders' messages in one block of a log. A rejection is a match at once. An accepted message
// becomes one after the last line, when its fate is known.

// searchLines adds the messages in a block to the results of the searches to which it is relevant.
func (p *pass) searchLines(b *reread.Block) {
	// Blocks come newest first, so the state from the previous block is of no use.
	p.parser = maillog.New(maillog.Options{MaxPending: maxPendingSessions, Recipients: true})
	p.parsedBytes += int64(len(b.Preceding) + len(b.Text))
	f := newFollower(p.parser)

	// The preceding lines only rebuild the state of open sessions and messages.
	for line, ref := range b.PrecedingLines() {
		p.readLine(f, logLine{line, ref}, b.InputID, nil)
	}
	earlier := len(f.accepted)

	for line, ref := range b.Lines() {
		p.readLine(f, logLine{line, ref}, b.InputID, p.relevant)
	}

	f.linkResubmissions()
	for _, m := range f.accepted[earlier:] {
		for _, s := range p.relevant {
			s.addAccepted(f, m, b.InputID)
		}
	}
}

// readLine passes a line to the follower. If the line shows a rejection, it also passes that to the searches.
func (p *pass) readLine(f *follower, line logLine, log string, searches []*search) {
	progress := p.parser.Progress(line.text, line.ref)
	m := f.observe(&progress, line)

	// The event adds what needs earlier lines, such as the client of a session, and the kind of a rejection.
	e := &p.event
	if !p.parser.Parse(line.text, line.ref, e) {
		*e = maillog.Event{Kind: maillog.Other, Source: progress.Client}
	}

	hasClient := e.IsAcceptance() || progress.IsAccepted && e.Kind == maillog.Recipient
	if hasClient {
		if m == nil { // a filter's reply need not have a queue ID
			m = &message{sender: progress.Sender, hasEnded: true}
		}
		if !m.client.IsValid() || m.client.IsLoopback() {
			m.client = e.Source
			m.isSubmission = m.isSubmission || e.Submission || e.Kind == maillog.AuthSuccess
		}
		f.accept(m, line)
		return
	}

	switch {
	case progress.Action == maillog.ActionReject, progress.Action == maillog.NoAction && e.IsMailRejection():
		delete(f.earlyHolds, e.Source) // a later restriction has rejected the recipient
		rejection := rejectionOf(f, &progress, e, line, log)
		if progress.SenderFollows && m != nil {
			m.rejection = new(rejection)
			m.rejection.Line = string(line.text)
		}
		for _, s := range searches {
			s.addRejection(rejection, &progress, line.text)
		}

	case m != nil && m.rejection != nil && progress.Sender != nil && !progress.IsAccepted:
		rejection := *m.rejection
		rejection.Source = progress.Client
		rejection.isSubmission = progress.IsSubmission
		withSender := fmt.Appendf(nil, "%s; from=<%s>", rejection.Line, progress.Sender)
		for _, s := range searches {
			s.addRejection(rejection, &progress, withSender)
		}
	}
}

// rejectionOf returns the match for a line that rejects mail. It lacks the text of the line.
func rejectionOf(f *follower, progress *maillog.Progress, e *maillog.Event, line logLine, log string) Match {
	m := Match{
		Time:         e.Time,
		Source:       e.Source,
		Kind:         e.Kind,
		DNSBLFailed:  e.DNSBLFailed,
		Log:          log,
		IsTemporary:  e.Temporary || progress.IsTemporary,
		Failure:      progress.Failure,
		Reason:       string(progress.Reason),
		isSubmission: e.Submission,
	}
	if m.Time.IsZero() {
		m.Time = f.timeOf(line)
	}
	return m
}

// addRejection completes the match for a rejection, and adds it to the result if it concerns the sender.
func (s *search) addRejection(m Match, progress *maillog.Progress, line []byte) {
	matches, otherMailbox := s.matchesSender(m.Source, progress.Sender)
	switch {
	case s.query.Recipient != "":
		matches = s.matchesReply(line)
	case matches:
		m.isOtherMailbox = otherMailbox
		m.IsAtConnect = progress.IsAtConnect
	case progress.IsAtConnect || progress.OmitsSender:
		matches = s.isServer(m.Source)
		m.IsAtConnect = progress.IsAtConnect
		m.OmitsSender = progress.OmitsSender
		m.isOtherMailbox = true
	}

	if progress.IsLocal {
		m.Source = localSource
	}
	if !matches || m.isOtherMailbox && s.skipsOthers || !m.Source.IsValid() || m.Time.IsZero() {
		return
	}
	m.Line = string(line)
	s.addMatch(m)
}

// addAccepted adds an accepted message to the result, if it is from the sender and is not a copy.
func (s *search) addAccepted(f *follower, m *message, log string) {
	matches, otherMailbox := s.matchesSender(m.client, m.sender)
	if !matches || otherMailbox && s.skipsOthers || !m.hasOrigin() || m.isRequeued || m.isAborted {
		return
	}

	// A copy with another sender, such as that of a mailing list, is that sender's mail.
	if original := m.original; original != nil {
		originalMatches, isOriginalOther := s.matchesSender(original.client, original.sender)
		if originalMatches && (otherMailbox || !isOriginalOther) || bytes.EqualFold(original.sender, m.sender) {
			return
		}
	}

	accepted := Match{
		Time:           f.timeOf(m.arrival),
		Source:         m.client,
		Kind:           maillog.Delivered,
		Line:           string(m.arrival.text),
		Log:            log,
		isSubmission:   m.isSubmission,
		isOtherMailbox: otherMailbox,
	}
	if accepted.Time.IsZero() {
		return
	}
	if !m.client.IsValid() {
		accepted.Source = localSource
	}

	fate := m.fate()
	if fate.isOpen {
		accepted.open = s.newOpenMessage(accepted, m)
		s.openParser = f.parser
	}
	s.addWithFate(accepted, fate)
}
