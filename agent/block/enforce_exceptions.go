package block

import (
	"cmp"
	"errors"
	"net/netip"
	"time"
)

// The kernel applies the rule with the longest matching prefix. An exempt address inside a blocked network therefore
// needs a rule of its own, called an exception, which lets its packets pass. This file makes sure that such an address
// is never dropped, even if the kernel's rules cannot be made to match the table:
//
//   - If an exception cannot be written, the blocks around it are withheld from the kernel until it can.
//   - If the kernel holds a wider block that the table lacks or could not remove, the exempt prefix gets an exception.
//
// For example, 192.0.2.0/24 is blocked, an operator allows 192.0.2.7, and the BPF map is full. The rule for the network
// is then removed and marked as failed. Once a retry has written the exception, the block can be written again.

// An inspectableSink is a packet filter whose rules can be read.
type inspectableSink interface {
	// DropsAround reports whether the longest rule that is wider than p and contains it drops packets.
	DropsAround(p netip.Prefix) bool
}

var errWithheld = errors.New("the block contains an exempt address whose exception could not be written")

// needsException reports whether u is the removal of an exempt prefix that the kernel would then drop.
func (enf *enforcer) needsException(u sinkUpdate) bool {
	sink, ok := enf.sink.(inspectableSink)
	return ok && u.remove && u.exempt && sink.DropsAround(u.key.prefix())
}

// writeException writes the exception k, or else withholds the blocks around it. It returns an error only if the kernel
// may still drop k.
func (enf *enforcer) writeException(k prefixKey, nowUnix uint32) error {
	err := enf.sink.Set(k.prefix(), uint8(ScopeNone), time.Time{})
	if err == nil {
		enf.recordResult(k, nil)
		return nil
	}

	enf.failed[k] = err
	if enf.withheldFor[k] {
		return nil // an earlier attempt has removed the blocks
	}

	if err := enf.removeBlocksAround(k, nowUnix); err != nil {
		return err
	}
	enf.withheldFor[k] = true
	for outer := range k.enclosing {
		enf.withheld[outer]++
	}
	return nil
}

// removeBlocksAround removes the rule for k, and every wider rule that is not an exception. It marks the blocks as
// failed, so that they are retried.
func (enf *enforcer) removeBlocksAround(k prefixKey, nowUnix uint32) (firstErr error) {
	for outer := range k.enclosing {
		isWider := outer != k
		want := enf.desiredState(outer, nowUnix)
		if isWider && want.isException() {
			continue
		}

		if err := enf.sink.Remove(outer.prefix()); err != nil {
			firstErr = cmp.Or(firstErr, err)
		} else if isWider && !want.remove { // the table has a block here, which the kernel now lacks
			enf.failed[outer] = errWithheld
		}
	}
	return firstErr
}

// releaseBlocksAround stops withholding blocks for the sake of k, because its exception has been written or is no
// longer needed. It does not write the blocks; retryFailed does that later.
func (enf *enforcer) releaseBlocksAround(k prefixKey) {
	if !enf.withheldFor[k] {
		return
	}

	delete(enf.withheldFor, k)
	for outer := range k.enclosing {
		enf.withheld[outer]--
		if enf.withheld[outer] == 0 {
			delete(enf.withheld, outer)
		}
	}
}
