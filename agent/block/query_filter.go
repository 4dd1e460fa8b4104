package block

// queryFilter is a Query in a form that can be checked quickly against a million records.
type queryFilter struct {
	Query
	origins *originRegistry
	decider *decider
	nowUnix uint32 // time of the query in Unix seconds

	kinds  [Disallow + 1]bool // whether the query selects each Kind
	within *prefixKey         // nil matches all prefixes
	since  uint32             // Query.Since in Unix seconds
}

func (t *Table) newFilter(q Query, nowUnix uint32) *queryFilter {
	f := &queryFilter{Query: q, origins: &t.origins, decider: &t.decider, nowUnix: nowUnix, since: floorUnix32(q.Since)}

	f.kinds[Block] = len(q.Kinds) == 0 // the default
	for _, kind := range q.Kinds {
		if kind != kindUnused && kind <= Disallow {
			f.kinds[kind] = true
		}
	}

	if q.Within.IsValid() {
		f.within = new(newPrefixKey(q.Within))
	}
	return f
}

// matches reports whether the query selects rec. It relies on the entry counts instead of computing a decision, so rec
// may have lost its effect since the last Expire call.
func (f *queryFilter) matches(rec *record) bool {
	switch {
	case !f.kinds[rec.kind] || rec.since < f.since:
		return false
	case f.Cause != NoCause && rec.cause != f.Cause:
		return false
	case f.within != nil && !f.within.overlaps(rec.key()):
		return false
	case f.Origin != "" && f.origins.originOf(rec).name != f.Origin:
		return false
	case f.Exceptions && !f.decider.isOpenException(rec, f.nowUnix):
		return false
	case f.All, f.Ignored && f.origins.isIgnored(rec):
		return true
	}
	// A Disallow record revokes an allow, and is listed whether or not it is counted.
	return !rec.isExpired(f.nowUnix) && (rec.countedInEffect || rec.kind == Disallow)
}

// includesFeeds reports whether the query selects the prefixes of feeds, which count as blocks of this node.
func (f *queryFilter) includesFeeds() bool {
	asksForFeeds := f.Cause == Feed || (f.Cause == NoCause && f.within != nil)
	includesThisNode := f.Origin == "" || f.Origin == f.origins.self().name
	return asksForFeeds && includesThisNode && f.kinds[Block]
}

// eachMatch calls visit for the records that match the filter. It iterates from the highest ID down, because those
// records are usually the newest.
func (t *Table) eachMatch(filter *queryFilter, visit func(uint32, *record)) {
	for id := t.records.maxID; id > 0; id-- {
		if rec := t.records.at(id); filter.matches(rec) {
			visit(id, rec)
		}
	}
}
