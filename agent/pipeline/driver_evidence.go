package pipeline

import (
	"encoding/json"
	"time"

	"github.com/mxshield/mxshield/agent/block"
	"github.com/mxshield/mxshield/agent/detect/engine"
	"github.com/mxshield/mxshield/agent/detect/evidence"
	"github.com/mxshield/mxshield/agent/detect/score"
)

// maxBlocksWithEvidence is the number of blocks beyond which an unknown client keeps only the summary in its entry. The
// full evidence takes 1.5 to 4 kB of the state file, and the rest of a block about 200 bytes.
const maxBlocksWithEvidence = 20_000

// storeEvidence stores the evidence for a block, together with the client's log lines.
func (d *Driver) storeEvidence(decision *engine.Decision, now time.Time) {
	verdict := &decision.Verdict

	// A block based only on a DNSBL needs no stored evidence, and must not overwrite the evidence for a score-based
	// block of the same prefix. Nor must a firewall that shares the entry of a block for brute force.
	isScoreBased := verdict.List == 0
	sharesEntry := verdict.Evidence.ExceedsAllowance && decision.Result.Entry.Cause == block.AuthBrute
	if !isScoreBased || sharesEntry {
		return
	}

	if encoded := d.encodeEvidence(decision, now); encoded != nil {
		d.opts.State.PutEvidence(verdict.Prefix, encoded)
	} else if !decision.Result.Already { // a continued block keeps its stored log lines
		d.opts.State.PutEvidence(verdict.Prefix, nil) // the evidence for an ended block may still be stored
	}
}

// encodeEvidence returns the record to store for a block, or nil if there is none. Building a record is costly, mainly
// because its log lines are redacted, so encodeEvidence first checks whether one is needed.
func (d *Driver) encodeEvidence(decision *engine.Decision, now time.Time) []byte {
	verdict := &decision.Verdict
	if verdict.Evidence.IsMailServer { // the verdict only ends a firewall
		return nil
	}
	if d.isVeryLargeAttack(verdict.Cause, now) && !d.mayBeLegitimate(verdict, now) {
		return nil
	}

	samples := d.opts.History.Samples(d.opts.Scoring.Block.SourceOf(verdict.Source.Addr()))
	addsNothing := verdict.Evidence.IsFirewalled && decision.Result.Already && len(samples) == 0
	if addsNothing {
		return nil
	}

	encoded, err := json.Marshal(evidence.ForAPI(verdict.Prefix, &verdict.Evidence, samples))
	if err != nil {
		return nil
	}
	return encoded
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
