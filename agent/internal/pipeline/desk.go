package pipeline

import (
	"net/netip"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/internal/detect/score"
	"github.com/mxshield/mxshield/agent/internal/parse/maillog"
	"github.com/mxshield/mxshield/gossip/replica"
)

// Desk is the other wing of the agent, which helps the people around the shield. The shield works without it: see NoDesk. All but Restore, Save and Talks
// are called while the scores are guarded, so they must be quick, and must not call what takes that lock.
type Desk interface {
	// Restore gets what an earlier agent has saved, and Save writes what has changed.
	Restore(saved func(name string) []byte, now time.Time) error
	Save(put func(name string, v []byte), now time.Time)
	// Line gets each log line that p has parsed, and Event each event, after the score. old says that it is from before the first start.
	Line(p *maillog.Parser, e *maillog.Event, parsed, old bool, now time.Time)
	Event(e *maillog.Event, old bool, now time.Time)
	// Blocked hears of each block that the score makes, and Spared of each source that a gate spares.
	Blocked(v *score.Verdict, source netip.Addr, res *block.Result, now time.Time)
	Spared()
	// Reset forgets what people said against sources that somebody has unblocked.
	Reset(list []netip.Prefix)
	// Elsewhere reports whether a block of another host does not hold here, and Exceptions has the
	// never-block rules for that. LetIn hears of a blocked sender who let himself in there.
	Elsewhere(e *block.Entry) (spared bool)
	LetIn(e *block.Entry)
	Exceptions() []block.Never
	// Guessed and HeardGuessed exchange with the other hosts which logins are tried from many addresses.
	Guessed() []replica.Guessed
	HeardGuessed(member string, list []replica.Guessed)
	// Talks reports whether a blocked source is being told why.
	Talks(source netip.Addr) bool
}

// NoDesk does nothing.
type NoDesk struct{}

func (NoDesk) Restore(func(string) []byte, time.Time) error                 { return nil }
func (NoDesk) Save(func(string, []byte), time.Time)                         {}
func (NoDesk) Line(*maillog.Parser, *maillog.Event, bool, bool, time.Time)  {}
func (NoDesk) Event(*maillog.Event, bool, time.Time)                        {}
func (NoDesk) Blocked(*score.Verdict, netip.Addr, *block.Result, time.Time) {}
func (NoDesk) Spared()                                                      {}
func (NoDesk) Reset([]netip.Prefix)                                         {}
func (NoDesk) Elsewhere(*block.Entry) bool                                  { return false }
func (NoDesk) LetIn(*block.Entry)                                           {}
func (NoDesk) Exceptions() []block.Never                                    { return nil }
func (NoDesk) Guessed() []replica.Guessed                                   { return nil }
func (NoDesk) HeardGuessed(string, []replica.Guessed)                       {}
func (NoDesk) Talks(netip.Addr) bool                                        { return false }
