package tail

import (
	"bytes"
	"context"
	"iter"
	"slices"
	"time"
)

// Lines of a block of the journal. journalctl is slow, so a block comes soon.
const (
	journalBlock = 5000
	journalLead  = 500
)

// back passes the records that the input would have passed, the newest first.
func (j *Journal) back(ctx context.Context, wanted func([]byte) bool) iter.Seq[Block] {
	return func(yield func(Block) bool) {
		ctx, stop := context.WithCancel(ctx)
		entries := make(chan entry, 256)
		defer func() {
			stop()
			for range entries { // until journalctl has ended
			}
		}()
		c := &journalctl{args: j.backArgs()}
		go func() { _ = c.run(ctx, entries) }() // closes entries; without journalctl there are none
		r := &reader{j: j, trusted: j.trusted(), zones: newZones(j.opts.Stamp, nil), joins: joiner{}}
		var lines [][]byte // the newest first
		for e := range entries {
			if rec := &e.record; e.err == nil && !rec.more && rec.uid >= 0 && slices.Contains(r.trusted, uint32(rec.uid)) {
				line, _, _ := r.lineOf(rec)
				lines = append(lines, line)
			}
			if len(lines) == journalBlock+journalLead {
				if !yield(j.block(lines[:journalBlock], lines[journalBlock:], wanted)) {
					return
				}
				lines = slices.Clone(lines[journalBlock:])
			}
		}
		if len(lines) > 0 && ctx.Err() == nil {
			yield(j.block(lines, nil, wanted))
		}
	}
}

func (j *Journal) backArgs() []string {
	args := append(slices.Clone(j.opts.Command), "--reverse", "--output=json", "--no-pager", "--output-fields="+journalFields)
	for _, u := range j.units {
		args = append(args, "--unit="+u)
	}
	if j.opts.Container != "" {
		args = append(args, j.match())
	}
	return args
}

func (j *Journal) block(text, lead [][]byte, wanted func([]byte) bool) Block {
	b := Block{Log: j.ID(), Ref: time.Now(), Text: inOrder(text), Lead: inOrder(lead)}
	b.Size, b.Wanted = len(b.Text), wanted(b.Text)
	return b
}

// inOrder joins lines of which the last one is the oldest.
func inOrder(lines [][]byte) []byte {
	lines = slices.Clone(lines)
	slices.Reverse(lines)
	return append(bytes.Join(lines, []byte("\n")), '\n')
}
