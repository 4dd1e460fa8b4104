package pipeline

import (
	"encoding/json"
	"maps"
	"time"

	"github.com/mxshield/mxshield/agent/logs/inputs"
	"github.com/mxshield/mxshield/agent/parse/maillog"
)

// This file keeps what past lines have proved about the logging of the mail servers. On a quiet host, the next such
// line may take days, so a restart would otherwise cause false warnings until then.

// logFactsKey is the state file key of logFacts.
const logFactsKey = "log facts"

// omissionMemory is how long after its last line a restarted agent assumes that the same IMAP server is running.
const omissionMemory = 7 * 24 * time.Hour

// logFacts is the stored form of the facts.
type logFacts struct {
	// OmitsMailboxes is the day of the last line of an IMAP server that does not log its sessions.
	OmitsMailboxes time.Time          `json:"omits_mailboxes,omitzero"`
	NamedLogins    inputs.NamedLogins `json:"named_logins,omitempty"`
}

// restoreLogFacts passes the saved facts to the components that use them.
func (p *Pipeline) restoreLogFacts(saved []byte, now time.Time) {
	_ = json.Unmarshal(saved, &p.savedFacts) // there are none at the first start
	p.loginNames.Named = maps.Clone(p.savedFacts.NamedLogins)

	p.omitsMailboxesOn = p.savedFacts.OmitsMailboxes
	if now.Sub(p.omitsMailboxesOn) < omissionMemory {
		p.opts.SelfCheck.ExpectNoMailboxLines()
	}
}

// recordCoverageLocked records what some lines of a log have proved.
func (p *Pipeline) recordCoverageLocked(input string, lines int, coverage maillog.Coverage, now time.Time) {
	p.opts.SelfCheck.CountLines(input, lines, coverage)
	if coverage.Has(maillog.OmitsMailboxes) {
		p.omitsMailboxesOn = now.Truncate(24 * time.Hour).UTC()
	}
}

func (p *Pipeline) saveLogFacts() ([]byte, bool) {
	p.mu.Lock()
	defer p.mu.Unlock()

	hasSameNames := maps.Equal(p.loginNames.Named, p.savedFacts.NamedLogins)
	if hasSameNames && p.omitsMailboxesOn.Equal(p.savedFacts.OmitsMailboxes) {
		return nil, false
	}

	p.savedFacts = logFacts{OmitsMailboxes: p.omitsMailboxesOn, NamedLogins: maps.Clone(p.loginNames.Named)}
	saved, _ := json.Marshal(p.savedFacts)
	return saved, true
}
