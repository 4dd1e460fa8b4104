package block

// An exception is an operator's unblock inside a blocked network or a feed. It outlasts its grace period, and exempts
// its prefix until the wider block ends or an operator blocks the prefix again.

// isOpenException reports whether rec is an exception, and no manual block has closed it.
func (d *decider) isOpenException(rec *record, nowUnix uint32) bool {
	if !rec.isManualUnblock() {
		return false
	}

	isException, _ := d.classifyUnblock(rec, nowUnix)
	return isException && d.decide(rec.key(), nowUnix).rule != RuleManualBlock
}

// countOpenExceptions returns the number of prefixes in k, including k, that have an open exception.
func (d *decider) countOpenExceptions(k prefixKey, nowUnix uint32) (count int) {
	countPrefix := func(p prefixKey) {
		for _, rec := range d.records.withPrefix(p) {
			if d.isOpenException(rec, nowUnix) {
				count++
				return
			}
		}
	}

	countPrefix(k)
	for inner := range d.records.prefixesInside(k) {
		countPrefix(inner)
	}
	return count
}
