package pipeline

import (
	"bytes"
	"time"

	"github.com/mxshield/mxshield/agent/store"
)

// This file stores the state of the parser in the state file.

// parserKeyPrefix precedes the name of each of the parser's records.
const parserKeyPrefix = "parser/"

// The releases up to 0.14.0 have used these keys.
const (
	oldParserKey = "parser"
	oldHeldKey   = "held recipients"
)

// restoreParser restores the saved state of the parser, and registers the function that saves it.
func (p *Pipeline) restoreParser(state *store.Writer) {
	p.savedParser = state.TakePersistedValues(parserKeyPrefix)
	old := state.TakePersistedValue(oldParserKey)
	oldHeld := state.TakePersistedValue(oldHeldKey)

	var err error
	switch {
	case old != nil || oldHeld != nil: // after a rollback, these are newer than the other records
		err = p.parser.MigrateState(old, oldHeld, time.Now())

		// The next commit replaces them in one transaction.
		state.Put(oldParserKey, nil)
		state.Put(oldHeldKey, nil)
		p.parserUnsaved = true
	case len(p.savedParser) > 0:
		err = p.parser.RestoreState(p.savedParser, time.Now())
	}
	if err != nil {
		p.opts.Log.Warn("cannot restore the log parser state", "error", err)
	}

	p.hasRestoredEvents = p.parser.HasHeldEvents()
	state.RegisterMany(p.saveParser)
	state.OnRecreate(p.markParserUnsaved)
}

// saveParser stores the records that have changed, and deletes those that no longer exist.
func (p *Pipeline) saveParser(put func(name string, v []byte)) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.parserUnsaved {
		return
	}

	records := p.parser.MarshalState(p.opts.Table.TrustedNow(time.Now()))
	for name := range p.savedParser {
		if records[name] == nil {
			put(parserKeyPrefix+name, nil)
		}
	}
	for name, record := range records {
		if !bytes.Equal(record, p.savedParser[name]) {
			put(parserKeyPrefix+name, record)
		}
	}

	p.savedParser = records
	p.parserUnsaved = false
}

// markParserUnsaved makes the next commit write all records.
func (p *Pipeline) markParserUnsaved() error {
	p.mu.Lock()
	defer p.mu.Unlock()
	for name := range p.savedParser {
		p.savedParser[name] = nil // the name remains, because a salvaged record may have to be deleted
	}
	p.parserUnsaved = true
	return nil
}
