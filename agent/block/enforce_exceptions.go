package block

import (
	"cmp"
	"errors"
	"net/netip"
	"time"
)

// This file makes sure that the kernel never drops an exempt prefix, even if it cannot hold all of the table's rules:
//
//   - If an exception cannot be written, the blocks around it are withheld from the kernel until it can.
//   - If the kernel holds a wider block that the table lacks or could not remove, the exempt prefix gets an exception.

// An inspectableSink is a packet filter whose rules can be read.
type inspectableSink interface {
	// DropsAround reports whether the longest rule that is wider than p and contains it drops packets.
	DropsAround(p netip.Prefix) bool
}

var errWithheld = errors.New("the block contains an exempt address whose exception could not be written")

// needsException reports whether u is the removal of an exempt prefix that the kernel would then drop.
func (w *sinkWriter) needsException(u sinkUpdate) bool {
	sink, ok := w.sink.(inspectableSink)
	return ok && u.remove && u.exempt && sink.DropsAround(u.key.prefix())
}

// writeException writes the exception k, or else withholds the blocks around it. It returns an error only if the kernel
// may still drop k.
func (w *sinkWriter) writeException(k prefixKey, at uint32) error {
	err := w.sink.Set(k.prefix(), uint8(ScopeNone), time.Time{})
	if err == nil {
		return w.recordResult(k, nil)
	}

	w.failed[k] = err
	if w.withheldFor[k] {
		return nil
	}

	if err := w.removeBlocksAround(k, at); err != nil {
		return err
	}
	w.withheldFor[k] = true
	for outer := range k.enclosing {
		w.withheld[outer]++
	}
	return nil
}

// removeBlocksAround removes the rule for k, and every wider rule that is not an exception. It marks the blocks as
// failed, so that they are retried.
func (w *sinkWriter) removeBlocksAround(k prefixKey, at uint32) (first error) {
	for outer := range k.enclosing {
		want := w.desired(outer, at)
		if outer != k && want.isException() {
			continue
		}

		err := w.sink.Remove(outer.prefix())
		first = cmp.Or(first, err)
		if outer != k && !want.remove && err == nil {
			w.failed[outer] = errWithheld
		}
	}
	return first
}

// releaseBlocksAround ends the effect of writeException's failure, because k has been written or needs no exception.
func (w *sinkWriter) releaseBlocksAround(k prefixKey) {
	if !w.withheldFor[k] {
		return
	}

	delete(w.withheldFor, k)
	for outer := range k.enclosing {
		w.withheld[outer]--
		if w.withheld[outer] == 0 {
			delete(w.withheld, outer)
		}
	}
}
