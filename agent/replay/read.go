package replay

import (
	"cmp"
	"context"
	"errors"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/mxshield/mxshield/agent/lib/hint"
	"github.com/mxshield/mxshield/agent/lib/recent"
	"github.com/mxshield/mxshield/agent/lib/resolve"
	"github.com/mxshield/mxshield/agent/logs/oldlogs"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// This file connects a replay to package oldlogs, which decompresses the logs, merges them by time and parses them. It
// calls handleLine for each line, and then scoreEvent, on another goroutine, for the events that handleLine selects.

// opener returns the Opener for the mail logs and for the files given to --against.
func (r *replay) opener() oldlogs.Opener {
	return oldlogs.Opener{
		Stdin:    r.stdin,
		Streams:  r.opts.journals,
		Programs: r.opts.programs,
		Snapshot: r.opts.snapshot,
		Year:     r.opts.year,
		Now:      r.opts.startTime,
	}
}

// readLogs parses the logs, and scores or prints their events. It fails if a file cannot be opened, or if no line can
// be read. Other errors are left in r.readErr, because the remaining lines still give a result.
func (r *replay) readLogs() (err error) {
	bar := r.newProgressBar()
	defer bar.finish()

	// A signal does not cancel the context, because it ends the process; see exitOnCancel.
	ctx, cancel := context.WithCancelCause(context.Background())
	defer cancel(nil)
	onError := func(err error) {
		if pathErr, ok := errors.AsType[*os.PathError](err); ok && pathErr.Op == "open" {
			cancel(err)
		}
		r.readErr = errors.Join(r.readErr, err)
	}

	if r.opts.resolver != nil {
		names := &rejectedClientNames{resolver: r.opts.resolver}
		r.parser.SetNameFunc(names.lookUp)
	}

	isRejectLog := func(path string) bool { return strings.Contains(filepath.Base(path), "reject") }
	r.parser.SetReadsRejectLog(slices.ContainsFunc(r.opts.files, isRejectLog))

	r.lineCount, err = oldlogs.Read(ctx, oldlogs.Options{
		Opener:     r.opener(),
		Files:      r.opts.files,
		Discovered: r.opts.filesDiscovered,
		Parser:     r.parser,
		MTA:        r.opts.mta,
		OnLine:     r.handleLine,
		OnEvent:    r.scoreEvent,
		OnError:    onError,
		OnNote:     func(text string) { r.notef("%s", text) },
		OnRead:     bar.advance,
		OnStart: func(names []string, size int64) {
			bar.setTotal(size)
			isReordered := !r.opts.filesDiscovered && !slices.Equal(names, r.opts.files)
			hasProgressBar := bar.bar != nil
			if isReordered && !hasProgressBar {
				r.notef("reading the logs in chronological order: %s", strings.Join(names, " "))
			}
		},
	})

	if r.lineCount == 0 {
		err = cmp.Or(context.Cause(ctx), r.readErr, err)
	}
	return addNotFoundHint(err)
}

// handleLine counts the event of a line, prints it with --events, and reports whether to score it. Events that cannot
// affect the result are not scored; connects and disconnects alone make up a third of all events.
func (r *replay) handleLine(line *oldlogs.Line) bool {
	e := line.Event
	if e == nil {
		return false
	}

	// These events only supply context for scoring, so --events omits them.
	isAuxiliary := e.Kind == maillog.Recipient || e.Kind == maillog.OutboundDelivery
	isPlaceholder := r.parser.IsPlaceholder()
	if (isAuxiliary || isPlaceholder) && r.opts.printEvents {
		return false
	}

	if !e.IsPendingMarker() && !isPlaceholder {
		r.eventCount++
	}
	if r.opts.printEvents {
		r.printEvent(line)
		return false
	}

	r.unclear.observe(r.parser, e)

	// Score every offence, and remember the client's network.
	isOffence := e.IsRejection() || r.engine.IsOffence(e.Kind)
	if isOffence || e.IsFruitlessSession() {
		r.offenders.add(e.Source)
		return true
	}

	canMatter := !r.skipKinds[e.Kind] || e.Fault != maillog.NoFault || e.RevokesDelivery || e.Login != nil
	canMatter = canMatter || e.DeferredRecipients > 0
	// The trials and the DNSBL rejections of an offender are counted by session, so all of its events matter.
	return canMatter || r.offenders.mayContain(e.Source)
}

// rejectedClientNames looks up the names that the parser needs to hold rejections. A lookup stalls the parser, so it is
// made only for a client that is about to be blocked, and only until the lookups add up to dnsTimeout.
type rejectedClientNames struct {
	resolver *resolve.Resolver
	clients  recent.LRU[netip.Addr, rejectedClient]
	waited   time.Duration
}

type rejectedClient struct {
	rejections int
	hasName    bool
}

// lookUp implements maillog.NameFunc.
func (n *rejectedClientNames) lookUp(addr netip.Addr) (isVerified, isPending bool) {
	const rejectionsForBlock, maxClients = 10, 8192
	client := n.clients.Touch(addr, maxClients)
	client.rejections++
	if client.rejections != rejectionsForBlock || n.waited >= dnsTimeout || n.resolver.Unreachable() {
		return client.hasName, false
	}

	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	start := time.Now()
	client.hasName = n.resolver.FCrDNS(ctx, addr).State == resolve.StateVerified
	n.waited += time.Since(start)
	return client.hasName, false
}

// addNotFoundHint adds a hint about the likely cause to a "file not found" error.
func addNotFoundHint(err error) error {
	if !errors.Is(err, os.ErrNotExist) {
		return err
	}
	return hint.Add(err,
		"run `mxshield-agent replay` without a file to find the mail log automatically; it may be in the journal")
}
