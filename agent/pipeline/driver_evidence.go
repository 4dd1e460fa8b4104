package pipeline

import (
	"encoding/json"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/control"
	"github.com/mxshield/mxshield/agent/detect/engine"
	"github.com/mxshield/mxshield/agent/detect/score"
)

// maxBlocksWithEvidence is the number of blocks beyond which an unknown client keeps only the summary in its entry. The
// full evidence takes 1.5 to 4 kB of the state file, and the rest of a block about 200 bytes.
const maxBlocksWithEvidence = 20_000

// storeEvidence stores the evidence for a block, together with the client's log lines.
func (d *Driver) storeEvidence(decision *engine.Decision, record control.Evidence, now time.Time) {
	verdict := &decision.Verdict

	// A block based only on a DNSBL needs no stored evidence, and must not overwrite the evidence for a score-based
	// block of the same prefix. Nor must a firewall that shares the entry of a block for brute force.
	isScoreBased := verdict.List == 0
	sharesEntry := verdict.Evidence.ExceedsAllowance && decision.Result.Entry.Cause == block.AuthBrute
	if !isScoreBased || sharesEntry {
		return
	}

	record.Samples = d.opts.History.Samples(d.opts.Scoring.Block.SourceOf(verdict.Source.Addr()))

	// A block keeps its stored log lines through a firewall and its end.
	isContinued := decision.Result.Already
	addsNothing := verdict.Evidence.IsMailServer || verdict.Evidence.IsFirewalled && isContinued && len(record.Samples) == 0
	if addsNothing || d.isVeryLargeAttack(verdict.Cause, now) && !d.mayBeLegitimate(verdict, now) {
		if !isContinued {
			d.opts.State.PutEvidence(verdict.Prefix, nil) // the evidence for an ended block may still be stored
		}
		return
	}

	if encoded, err := json.Marshal(record); err == nil {
		d.opts.State.PutEvidence(verdict.Prefix, encoded)
	}
}

// isVeryLargeAttack reports whether this node has more than maxBlocksWithEvidence automatic blocks. Most DNSBL blocks
// have no stored evidence, so they count only for a block of the same cause.
func (d *Driver) isVeryLargeAttack(cause block.Cause, now time.Time) bool {
	counts := d.opts.Table.Count(now)
	automatic := counts.Blocks - counts.Manual - counts.Causes[block.Feed].Sum()
	if cause != block.DNSBL {
		automatic -= counts.Causes[block.DNSBL].Sum()
	}

	ownEntries := counts.Origins[0].Sum() // the other counts include the blocks of peers
	return min(automatic, ownEntries) > maxBlocksWithEvidence
}

// mayBeLegitimate reports whether the client of a verdict has had accepted mail or logins.
func (d *Driver) mayBeLegitimate(verdict *score.Verdict, now time.Time) bool {
	if verdict.Evidence.Accepted > 0 || verdict.Evidence.Logins > 0 {
		return true
	}
	return d.opts.History.Activity(verdict.Source.Addr(), now).IsKnown()
}
