package oldlogs

import (
	"cmp"
	"hash/crc64"
	"slices"
)

// A Position records how many lines of a log Read has passed to its callbacks. The log is identified by the start of
// its text, so it is recognized after it has been renamed, compressed or appended to.
type Position struct {
	HeadSize int    `json:"head_size"`
	HeadSum  uint64 `json:"head_sum"`
	Lines    int    `json:"lines"`
}

// progressInterval is the number of lines between two calls of Options.OnProgress.
const progressInterval = 4096

func headSum(head []byte) uint64 { return crc64.Checksum(head, crc64.MakeTable(crc64.ECMA)) }

// belongsTo reports whether p is a position in a log that starts with head.
func (p Position) belongsTo(head []byte) bool {
	return p.HeadSize > 0 && p.HeadSize <= len(head) && headSum(head[:p.HeadSize]) == p.HeadSum
}

// assignPositions gives each log its position from Options.Resume, or else a new one. A position whose log is absent
// stays in r.positions, so that it is still reported.
func (r *reader) assignPositions(logs []*cursor) {
	// The whole text of one log can be the start of another, so the longest heads are matched first.
	resume := slices.Clone(r.opts.Resume)
	slices.SortStableFunc(resume, func(a, b Position) int { return cmp.Compare(b.HeadSize, a.HeadSize) })
	for _, p := range resume {
		r.positions = append(r.positions, &p)
		i := slices.IndexFunc(logs, func(c *cursor) bool { return c.position == nil && p.belongsTo(c.Head) })
		if i >= 0 {
			logs[i].position = &p
		}
	}

	for _, c := range logs {
		if c.position == nil {
			c.position = &Position{HeadSize: len(c.Head), HeadSum: headSum(c.Head)}
			r.positions = append(r.positions, c.position)
		}
	}
}

// reportProgress calls OnProgress. All events so far must have been handled.
func (r *reader) reportProgress() {
	var positions []Position
	for _, p := range r.positions {
		if p.Lines > 0 {
			positions = append(positions, *p)
		}
	}
	r.opts.OnProgress(positions)
}
